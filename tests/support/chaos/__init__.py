"""`make chaos`: runs producers and workers under random faults, and checks the outcome of every job."""
