"""The loops that a program can run by themselves. A worker uses none of them."""
