# The targets of a checkout. `make help` lists them.
# Choose another interpreter with: make test PYTHON=python3.12
# Tests run in JOBS parallel processes. JOBS=0 runs them in pytest's own process, which --pdb needs.

PYTHON ?= python3
VENV ?= .venv
STATE ?= .run
CLUSTER ?= cluster.example.yml
JOBS ?= 4
ARGS ?=

SHELL := /bin/sh
# Without cached bytecode, every process that a test starts compiles lockd again.
unexport PYTHONDONTWRITEBYTECODE
.DEFAULT_GOAL := help

PYTHON_VERSION := $(shell $(PYTHON) -c 'import platform; print(platform.python_version())' 2>/dev/null)
STAMP := $(VENV)/set-up-with-$(PYTHON_VERSION)
BIN := $(VENV)/bin

.PHONY: help
help:  ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*##  *\(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 24

# ---- set-up: runs once, and again when the dependencies or the interpreter change

LOCKS := requirements/build.txt requirements/dev.txt

$(STAMP): pyproject.toml pyclient/pyproject.toml scripts/set_up scripts/environments.py $(LOCKS)
ifeq ($(PYTHON_VERSION),)
	@echo "$(PYTHON) is not a Python that runs here. Name another one: make test PYTHON=python3.12" >&2; exit 1
endif
	@$(PYTHON) scripts/set_up --venv $(VENV)
	@touch $@

.PHONY: set-up
set-up: $(STAMP)  ## make the virtual environment and install both distributions into it

.mysql8/bin/mysqld:
	@command -v micromamba >/dev/null || { echo "MySQL 8 is installed with micromamba, which is not in PATH." >&2; exit 1; }
	micromamba create --quiet --yes --prefix $(CURDIR)/.mysql8 --channel conda-forge 'mysql-server=8.*' 'mysql-client=8.*'

.mysql57/bin/mysqld:
	@command -v micromamba >/dev/null || { echo "MySQL 5.7 is installed with micromamba, which is not in PATH." >&2; exit 1; }
	micromamba create --quiet --yes --prefix $(CURDIR)/.mysql57 --channel conda-forge 'mysql=5.7'

.PHONY: mysql57
mysql57: $(if $(MYSQLD57),,.mysql57/bin/mysqld)  ## install MySQL 5.7 into .mysql57 for the tests, unless MYSQLD57 names a server

.PHONY: mysql8
mysql8: $(if $(MYSQLD),,.mysql8/bin/mysqld)  ## install MySQL 8 into .mysql8 for the tests, unless MYSQLD names a server

.python38/bin/python:
	@command -v micromamba >/dev/null || { echo "Python 3.8 is installed with micromamba, which is not in PATH." >&2; exit 1; }
	micromamba create --quiet --yes --prefix $(CURDIR)/.python38 --channel conda-forge 'python=3.8'

.PHONY: python38
python38: $(if $(PYTHON38),,.python38/bin/python)  ## install Python 3.8 into .python38 to test the single-file client, unless PYTHON38 names one

.grpcurl/bin/grpcurl:
	@command -v micromamba >/dev/null || { echo "grpcurl is installed with micromamba, which is not in PATH." >&2; exit 1; }
	micromamba create --quiet --yes --prefix $(CURDIR)/.grpcurl --channel conda-forge grpcurl jq

.PHONY: grpcurl
grpcurl: .grpcurl/bin/grpcurl  ## install grpcurl and jq into .grpcurl to test the examples of the gRPC reference

# ---- run

.PHONY: run
run: $(STAMP)  ## start three nodes on loopback; Ctrl-C stops them, their state stays in .run
	@$(BIN)/python scripts/run_cluster --cluster $(CLUSTER) --state $(STATE)

# ---- check

PYTEST_MODULE = -m pytest -n $(JOBS) --dist loadfile --no-loadscope-reorder
PYTEST = $(BIN)/python $(PYTEST_MODULE)
NO_TIMEOUT = -o timeout=0 -o faulthandler_timeout=0

.PHONY: test
# The quick tests wait for more than half of their time, so it takes six processes to keep two cores busy.
test: JOBS = 6
test: $(STAMP)  ## run the quick tests, which need only Python; ARGS go to pytest: make test ARGS='-k raft -x'
	@$(PYTEST) -m 'not (slow or external)' $(ARGS)

.PHONY: test-slow
test-slow: $(STAMP)  ## run the other tests: the slow ones, and those that need external programs
	@$(PYTEST) -m '(slow or external) and not long_bench' $(ARGS)

.PHONY: test-bench
test-bench: $(STAMP)  ## check that every benchmark still runs, at a tiny size; `make test-slow` does so for the short ones
	@$(PYTEST) tests/bench $(ARGS)

.PHONY: test-all
test-all: $(STAMP)  ## run all tests
	@$(PYTEST) $(ARGS)

.PHONY: coverage
coverage: $(STAMP)  ## list the lines that the quick tests miss, also in build/coverage/index.html; ARGS="-m ''" runs all tests
	@rm -rf build/coverage
	@$(BIN)/coverage run $(PYTEST_MODULE) -m 'not (slow or external)' $(ARGS); status=$$?; \
		$(BIN)/coverage combine -q && $(BIN)/coverage html -q -d build/coverage && $(BIN)/coverage report && exit $$status

.PHONY: floor
floor:  ## test both packages with the oldest Python and dependencies; ARGS: --sample, --only NAME, or for pytest
	@$(PYTHON) scripts/test_floor -n $(JOBS) --dist loadfile $(ARGS)

.PHONY: newest
newest:  ## test with the newest Python and dependencies, and list those that differ from the pinned ones
	@$(PYTHON) scripts/test_newest -n $(JOBS) --dist loadfile $(ARGS)

.PHONY: integration
integration: $(STAMP)  ## crash, pause and restart real nodes, and print figures; ARGS: names of scenarios
	@$(BIN)/python scripts/integration $(ARGS)

FAULTS = $(BIN)/python -m tests.soak.run

.PHONY: faults
faults: $(STAMP)  ## inject every kind of fault while every kind of client works; ARGS: --list --fault NAME --workload NAME --nodes 5 --seed N
	@$(FAULTS) everything $(ARGS)

.PHONY: partitions
partitions: $(STAMP)  ## drop packets in eight ways, with TLS, on three and on five nodes; ARGS: as for faults
	@$(FAULTS) network --nodes 3 $(ARGS)
	@$(FAULTS) network --nodes 5 $(ARGS)

.PHONY: failovers
failovers: $(STAMP)  ## cut off or pause the leader 50 times, and check that holders with a TTL of 10 s keep their locks; ARGS: as for faults
	@$(FAULTS) failovers $(ARGS)

.PHONY: queues
queues: $(STAMP)  ## check that waiters keep their places when nodes are killed or stopped, or the leader changes; ARGS: as for faults
	@$(FAULTS) queues $(ARGS)

.PHONY: losses
losses: $(STAMP)  ## check that 100 paused and 125 disconnected holders stop before their locks pass on; ARGS: as for faults
	@$(FAULTS) losses $(ARGS)

.PHONY: blocked-logs
blocked-logs: $(STAMP)  ## check a failover and the memory of three nodes whose logs are blocked for 5 minutes; ARGS: --seconds N
	@$(BIN)/python -m tests.integration.blocked_logs $(ARGS)

.PHONY: holders
holders: $(STAMP)  ## check each kind of holder under each failure for overlap and false success; ARGS: --holder NAME --failure GLOB --seed N
	@$(BIN)/python -m tests.holders.run $(ARGS)

$(VENV)/snakemake/bin/snakemake: | $(STAMP)
	$(BIN)/python -m venv $(VENV)/snakemake
	$(VENV)/snakemake/bin/python -m pip install --quiet 'snakemake>=9,<10'

.PHONY: slurm
slurm: $(STAMP) $(VENV)/snakemake/bin/snakemake  ## cancel, requeue, suspend, break and time out the batch recipes on Slurm; as root; ARGS: --cell GLOB
	@$(BIN)/python -m tests.slurm.run $(ARGS)

.PHONY: one-build
one-build: $(STAMP)  ## check that 2,000 callers get one build while builders and the leader die; ARGS: --callers N
	@$(BIN)/python -m tests.integration.one_build $(ARGS)

.PHONY: redis-clients
redis-clients: $(STAMP)  ## check Redis libraries, applications and scripts against Redis, in failovers and in crowds; ARGS: --part NAME --seed N
	@$(BIN)/python -m tests.redis_clients.run $(ARGS)

.PHONY: kills
kills: $(STAMP)  ## run handovers while services, workers, RabbitMQ and lockd's leader are killed 100 times; ARGS: --kills N --seed N
	@$(BIN)/python -m tests.workflows.trial.run $(ARGS)

.PHONY: backlog
backlog: $(STAMP)  ## run 10,000 events while the service, workers and lockd's leader are killed; ARGS: --events N --broker yes|no --seed N
	@$(BIN)/python -m tests.workflows.trial.backlog $(ARGS)

$(VENV)/frameworks: | $(STAMP)
	$(BIN)/python -m pip install --quiet --target $@ 'dask[distributed]' joblib uwsgi

.PHONY: frameworks
frameworks: $(STAMP) $(VENV)/frameworks  ## run the framework guides, application servers and process pools at full size
	@FRAMEWORKS_FULL_SIZE=1 $(BIN)/python -m pytest -rP tests/frameworks/test_web_applications.py \
		tests/frameworks/test_celery_workers.py tests/frameworks/test_servers_and_pools.py $(ARGS)

.PHONY: copies
copies: $(STAMP) mysql57 mysql8  ## copy and verify random rows and definitions between MariaDB, MySQL 5.7 and MySQL 8
	@COPY_EXAMPLES=300 $(BIN)/python -m pytest -n $(JOBS) --maxschedchunk 1 $(NO_TIMEOUT) \
		tests/workflows/databases/test_copy_across_servers.py tests/workflows/databases/test_character_sets.py -k random $(ARGS)

.PHONY: pauses
pauses: $(STAMP) mysql57 mysql8  ## pause a job at each statement of a swap, a rollback and a drop, until its lease ends
	@PAUSE_EVERY=1 $(BIN)/python -m pytest $(NO_TIMEOUT) tests/workflows/databases/test_leases.py -k any_statement $(ARGS)

.PHONY: retries
retries: $(STAMP)  ## fail or cancel a handover at each step, and try again in each way, with and without deleting its job
	@ALL_RETRIES=1 $(BIN)/python -m pytest tests/workflows/handover/test_trying_again.py $(ARGS)

.PHONY: stalls
stalls: $(STAMP) mysql57 mysql8  ## fill the disk and block the tables of MariaDB, MySQL 5.7 and MySQL 8, about 20 minutes; needs `unshare -rm`
	@ALL_STALLS=1 $(BIN)/python -m pytest -rP tests/workflows/handover/test_stalls.py $(ARGS)

.PHONY: grpc-examples
grpc-examples: $(STAMP)  ## run the gRPC examples while nodes are restarted, killed and frozen, about three minutes; needs Node
	@ALL_NODE_FAULTS=1 $(BIN)/python -m pytest tests/other_languages/test_grpc_examples.py $(ARGS)

.PHONY: trial
trial: $(STAMP)  ## take one cluster on a random walk through operators' tasks while callers take 500 locks a second; ARGS: --minutes N, or as for faults
	@$(FAULTS) operations $(ARGS)

.PHONY: drill
drill: $(STAMP)  ## upgrade, roll back, replace the peer secret, repair a node, restore and remove a lost leader while locks are held, about four minutes
	@$(BIN)/python -m tests.drill.run

.PHONY: simulate
simulate: $(STAMP)  ## simulate 500 clusters with faults; ARGS: --first SEED --seeds N --nodes 5 --mutant FAULT
	@$(BIN)/python -m tests.simulation.run --seeds 500 $(ARGS)

.PHONY: schedules
schedules: $(STAMP)  ## simulate a year of 20 cron jobs on three hosts that reboot, in three time zones, about two minutes
	@WHOLE_YEAR=1 $(BIN)/python -m pytest -rP $(NO_TIMEOUT) tests/schedules/test_year.py $(ARGS)

.PHONY: crontabs
crontabs: $(STAMP)  ## run 20 jobs, of which some fail, hang or overlap, on three hosts that crash and restart, 6 minutes; ARGS: as for faults
	@$(FAULTS) crontabs $(ARGS)

.PHONY: simulate-damage
simulate-damage: $(STAMP)  ## simulate 500 clusters in which one node's state is damaged; ARGS: --first SEED --jobs N
	@$(BIN)/python -m tests.simulation.damage --seeds 350 --nodes 3 $(ARGS)
	@$(BIN)/python -m tests.simulation.damage --seeds 150 --nodes 5 $(ARGS)

.PHONY: simulate-sequences
simulate-sequences: $(STAMP)  ## simulate 500 sequences of restores, membership changes and lost disks; ARGS: --first SEED --jobs N
	@$(BIN)/python -m tests.simulation.sequences --seeds 500 $(ARGS)

.PHONY: mutants
mutants: $(STAMP)  ## disable each defence in turn, and check that the simulator notices
	@$(BIN)/python -m tests.simulation.run --hunt --seeds 1000 $(ARGS)
	@$(BIN)/python -m tests.simulation.members --hunt --seeds 1000
	@$(BIN)/python -m tests.simulation.damage --hunt --seeds 1000
	@$(BIN)/python -m tests.simulation.sequences --hunt --seeds 1000

.PHONY: fuzz
fuzz: $(STAMP)  ## send bad input to each interface for ten minutes; ARGS: --surface rpc|redis|peers|disk|connections --seconds N --seed N
	@$(BIN)/python -m tests.fuzz.run $(ARGS)

.PHONY: nightly
nightly: $(STAMP)  ## run all long suites at full size, and print a table of their results; ARGS: --list, names of suites, --part 1/3, --seed N
	@$(BIN)/python -m tests.nightly.run --make 'make PYTHON=$(PYTHON) VENV=$(VENV)' $(ARGS)

.PHONY: bench
bench: $(STAMP)  ## measure one lock, fail-over, and what HTTP costs, about two minutes; ARGS: for bench/one_lock.py, such as --rounds
	@$(BIN)/python -m bench.one_lock $(ARGS)
	@$(BIN)/python -m bench.failover
	@$(BIN)/python -m bench.beside --rounds 14

.PHONY: compare
compare: $(STAMP)  ## compare with etcd and Redis, and write docs/performance.md, about ten minutes; ARGS: --part, --rounds
	@$(BIN)/python -m bench.compare $(ARGS)

.PHONY: bench-deployments
bench-deployments: $(STAMP)  ## compare with etcd across zones and regions and on slow disks, about five minutes; ARGS: --part, --rounds
	@$(BIN)/python -m bench.deployments $(ARGS)

.PHONY: bench-capacity
bench-capacity: $(STAMP)  ## measure thousands of idle and waiting clients, about six minutes; ARGS: --part, --clients
	@$(BIN)/python -m bench.capacity $(ARGS)

.PHONY: bench-many
bench-many: $(STAMP)  ## measure holding and expiring 100,000 locks, under two minutes; ARGS: --locks, --sessions
	@$(BIN)/python -m bench.many_locks $(ARGS)

.PHONY: bench-arrays
bench-arrays: $(STAMP)  ## measure job arrays of 10,000 beside an unrelated client, about a minute; ARGS: --jobs, --shape
	@$(BIN)/python -m bench.job_arrays $(ARGS)

.PHONY: bench-crontab
bench-crontab: $(STAMP)  ## measure the start and the memory of 50 jobs that are due at once, about two minutes; ARGS: --jobs, --rounds, --under
	@$(BIN)/python -m bench.crontab $(ARGS)

.PHONY: bench-events
bench-events: $(STAMP)  ## measure the event service with 1,000 jobs in eHive and 10,000 queued, about seven minutes; ARGS: --baseline COMMIT
	@$(BIN)/python -m bench.event_backlog $(ARGS)

.PHONY: bench-greedy
bench-greedy: $(STAMP)  ## measure how a greedy caller slows down another, about two minutes; ARGS: --kind
	@$(BIN)/python -m bench.greedy $(ARGS)

.PHONY: bench-reports
bench-reports: $(STAMP)  ## measure reports on a night of 3 million holds, about six minutes; ARGS: --holds, --baseline
	@$(BIN)/python -m bench.reports $(ARGS)

.PHONY: bench-copy
bench-copy: $(STAMP)  ## compare a database copy with mysqldump | mysql, about three minutes; ARGS: --megabytes, or --tables 2000 --rounds 3
	@$(BIN)/python -m bench.database_copy $(ARGS)

.PHONY: lint
lint: $(STAMP)  ## check style, types, import rules and generated code
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/mypy --python-version 3.10 pyclient/lockd_client
	MYPYPATH=packaging/clients/python $(BIN)/mypy packaging/clients/python
	$(BIN)/lint-imports
	$(BIN)/python scripts/generate_proto --check
	$(BIN)/python scripts/generate_client --check
	$(BIN)/python -m scripts.manual --check

.PHONY: format
format: $(STAMP)  ## format the sources with ruff
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

.PHONY: proto
proto: $(STAMP)  ## regenerate the protobuf code and the API reference from lockd/proto/*.proto
	@$(PYTHON) scripts/generate_proto
	@$(BIN)/python -m scripts.manual

.PHONY: docs
docs: $(STAMP)  ## regenerate the reference pages and tables of the manual
	@$(BIN)/python -m scripts.manual

.PHONY: pictures
pictures: $(STAMP)  ## retake the manual's screenshots on three nodes, about a minute; needs Chromium, MariaDB, pngquant and Inter
	@$(BIN)/python -m tests.pictures.run $(ARGS)

.PHONY: client
client: $(STAMP)  ## regenerate the blocking client from the asyncio client
	@$(BIN)/python scripts/generate_client

.PHONY: lock
lock:  ## update requirements/ after a change to a pyproject.toml; ARGS=--upgrade takes the newest versions
	@$(PYTHON) scripts/lock $(ARGS)

# ---- release

.PHONY: site
site:  ## build the manual as a site in build/site; it needs no server and, once set up, no network
	@$(PYTHON) scripts/site $(ARGS)

.PHONY: release
release:  ## make wheels, an SBOM and requirements.lock in dist/, and test the wheels; ARGS: --no-tests, or for pytest
	@$(PYTHON) scripts/release $(ARGS)

.PHONY: publish
publish:  ## make and test a release, then upload it to INDEX: pypi, testpypi, a name in ~/.pypirc, or a URL; ARGS: as for release
	@$(PYTHON) scripts/release --upload '$(INDEX)' $(ARGS)

.PHONY: deb
deb:  ## make the Debian packages lockd and lockd-client in dist/, for this machine's release of Debian
	@$(PYTHON) scripts/build_deb

.PHONY: try-deb
try-deb: $(STAMP) deb  ## install, use, upgrade and purge them on three emulated Debian machines, about 25 minutes; as root
	@$(BIN)/python -m tests.integration.debian

.PHONY: try-cron
try-cron: $(STAMP) deb  ## run the README's crontabs under lockd cron and Debian's cron for two users in a chroot, about 5 minutes; as root
	@$(BIN)/python -m tests.integration.cron

# ---- tidy

.PHONY: clean
clean:  ## remove the environments, the state of make run, and caches
	rm -rf $(VENV) $(STATE) .proto-venv .floor-venv .lock-venv .newest-venv .release-venv .site-venv .pythons .debian .mysql57 .mysql8 .python38 .grpcurl
	rm -rf build dist pyclient/build pyclient/dist *.egg-info pyclient/*.egg-info
	rm -rf .mypy_cache .ruff_cache .pytest_cache .hypothesis .fuzz .import_linter_cache
	find lockd pyclient tests -name __pycache__ -type d -prune -exec rm -rf {} +
