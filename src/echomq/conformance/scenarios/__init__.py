"""The scenarios, one module per topic. Each states its rule in one sentence, without referring to our code."""
