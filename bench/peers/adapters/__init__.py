"""One module a library: how it sends the job and how its worker runs. Each function may be a coroutine function.

enqueue(argument)
enqueue_many(arguments)           where the library has such a call
enqueue_at(argument, due)         `due` in seconds since 1970; for the rows with timed jobs
enqueue_many_at(arguments, due)
view(arguments)                   sends them all, as a Django view would; a plain function
close()                           where it is needed
work(concurrency)                 runs a worker until it is killed; a plain function
"""
