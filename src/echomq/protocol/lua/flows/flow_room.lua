#!lua
-- flow room: test whether the server has free memory. The script does nothing, but a full server refuses to run it
-- (protocol §8).
-- KEYS[1] -> pending
-- returns 1
return 1
