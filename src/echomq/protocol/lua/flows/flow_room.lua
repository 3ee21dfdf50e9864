#!lua
-- flow room: do nothing, in a script that a full server refuses (protocol §8).
-- KEYS[1] -> pending
-- returns 1
return 1
