"""How an idle consumer learns of work: alone, or in a bundle with the consumers of other queues."""
