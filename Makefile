# EchoMQ for Python. Needs only make and Python 3.15 or newer; everything else goes into build/.
# Another Python than the first that is found: make PYTHON=/path/to/python3 test

.PHONY: help demo dash docs test test-slow test-all test-windows test-arm check pins bench chaos faults native native-check differential storm fuzz dist clean
# The targets share build/venv.
.NOTPARALLEL:

# If it is missing or too old, another one is used.
PYTHON ?= python3
SEQUENCES ?= 10000
COMMANDS ?= 1000000
SECONDS ?= 60
ONLY ?=
ROUNDS ?=
SCALE ?= 1
MINUTES ?= 10
ON ?= server
FAULTS ?= outages

help:
	@echo "make demo    run the demo: a server, a worker and a job for every file of the standard library"
	@echo "make dash    open the dashboard on a made-up shop, with a server and a worker of its own; OUTAGE=1 lets its mail fail"
	@echo "make docs    build the manual as a site, in build/site"
	@echo "make test    ruff, mypy, import-linter and every test that is not marked slow"
	@echo "make test ONLY=tests/cli   those tests of one folder or file, without the checks"
	@echo "make test-slow [ONLY=tests/cli]   the tests that are marked slow"
	@echo "make test-all   both, then basedpyright, the wheel, the site, and repeats on other servers and without root"
	@echo "make test-windows   a short suite on a Python for Windows; needs Wine and micromamba"
	@echo "make test-arm   the first job, the demo and the conformance suite on emulated ARM; needs Debian on x86-64"
	@echo "make check   only the checks: ruff, mypy, basedpyright, import-linter"
	@echo "make pins    renew pins.txt, the versions of the tools and libraries that make installs"
	@echo "make bench   the speed of this tree beside other job queues; bench/README.md has its options"
	@echo "make chaos MINUTES=10 [ON=server|sentinel|cluster] [FAULTS=collisions] [REPLICAS=1] [PRELOAD=1] [SEED=]   random faults, then a count of every job"
	@echo "make faults [ONLY=plain,chain]      fail every writing command of each scenario in turn, on simulated time"
	@echo "make native  compile the server module into src/echomq/wire/native (CC names the compiler)"
	@echo "make differential SEQUENCES=10000   random calls on both wires: every reply and key the same"
	@echo "make storm COMMANDS=1000000         random commands, hostile ones too, at a server that has to stay sound"
	@echo "make fuzz SECONDS=60                the module under the address and undefined-behaviour sanitizers"
	@echo "make dist    build the source archive, this platform's wheel and a pure wheel into build/dist"
	@echo "make clean   remove build/ and the caches"

demo:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv runtime
	@build/venv/bin/echomq demo

dash:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv runtime
	@PYTHONPATH=tests build/venv/bin/python -m support.shop $(if $(OUTAGE),--outage)

docs:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv docs
	@build/venv/bin/python -m docsite

test:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv quick
	@sh .ci/test $(ONLY)

test-slow:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv dev
	@sh .ci/test-slow $(ONLY)

test-all: test test-slow
	@sh .ci/test-rest
	@sh .ci/newcomer

test-windows:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv test
	@sh .ci/windows

test-arm:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv runtime
	@sh .ci/arm

pins:
	@PYTHON="$(PYTHON)" sh .ci/pins

check:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv dev
	@sh .ci/check

# ONLY=drain,bulk  AGAINST=COMMIT  ALONE=1 (without the other libraries)  ROUNDS=9  SCALE=0.1 (of the numbers of jobs)
bench:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv test
	@build/venv/bin/python bench/peers --scale $(SCALE) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(ONLY),--only $(ONLY)) \
		$(if $(AGAINST),--against $(AGAINST)) $(if $(ALONE),--alone)

chaos:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv test
	@PYTHONPATH=tests build/venv/bin/python -m support.chaos --minutes $(MINUTES) --on $(ON) --faults $(FAULTS) \
		$(if $(SEED),--seed $(SEED)) $(if $(PRELOAD),--preload) $(if $(REPLICAS),--replicas $(REPLICAS))

# ONLY=plain,chain  REPLAY=110:no_reply  SEED=1  WIDE=1: see tests/support/faults/README.md
faults:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv test
	@sh .ci/faults $(if $(ONLY),--only $(ONLY)) $(if $(REPLAY),--replay $(REPLAY)) $(if $(SEED),--seed $(SEED)) \
		$(if $(WIDE),--wide)

native:
	@sh native/build

native-check:
	@sh native/check

differential:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv dev
	@sh native/build
	@PYTHONPATH=tests build/venv/bin/python -m support.fuzzing.differential $(SEQUENCES)

storm:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv dev
	@sh native/build
	@PYTHONPATH=tests build/venv/bin/python -m support.fuzzing.storm $(COMMANDS)

fuzz:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv dev
	@sh native/fuzz/run $(SECONDS)

dist:
	@PYTHON="$(PYTHON)" sh .ci/venv build/venv dist
	@sh .ci/dist

clean:
	rm -rf build .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache
	find src tests bench docsite -name __pycache__ -prune -exec rm -rf {} +
