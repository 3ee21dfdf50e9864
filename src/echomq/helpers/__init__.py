"""Small helpers that every layer shares. They import no other layer."""
