"""Jobs that resume: steps, cursors, sleeps, signals and `gather`, and the memo that records them."""
