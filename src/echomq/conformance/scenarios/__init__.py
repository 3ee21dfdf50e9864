"""The scenarios, one module per topic. A scenario states its rule in one sentence, without referring to our code."""
