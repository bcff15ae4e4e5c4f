# brokerdemo: `make up` and `make test` need Python >= 3.15 and make, nothing else.
PYTHON ?= python3
N ?= 5
SEEDS ?= 1-200
# The number of pytest workers: one more than there are cores, because many tests wait for subprocesses. Further ones
# only add CPU time. Each worker collects all tests, so more than eight do not pay off.
cores_plus = $(shell $(PYTHON) -c 'import os; print(min(8, (os.cpu_count() or 1) + $(1)))')
WORKERS ?= $(call cores_plus,1)
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/installed
PRODUCT := $(VENV)/product
DOCS_VENV := build/docs-venv

# Compile in advance, so that no process has to when it starts, even if PYTHONDONTWRITEBYTECODE is set.
COMPILE := $(BIN)/python -m compileall -q brokerdemo coordination

# Let pytest cache the bytecode of the tests. Otherwise every worker would compile every file.
PYTEST := env -u PYTHONDONTWRITEBYTECODE $(BIN)/python -m pytest

# `make test` runs one scenario for each kind of fault, and `make test-long` runs all.
SCENARIOS := config_change full_disk isolate_leader_from_coordination kill_coordination_leader kill_leader_under_load \
  kill_master lost_disk pause_leader_under_load power_cut reassign_while_killing slow_follower
# The paths that `make test`, its variants and `make coverage` give to pytest.
TESTS ?= tests $(SCENARIOS:%=scenarios/%.py)
# Naming conftest.py loads its settings and plugins even if TESTS has only scenarios.
TEST_PATHS = tests/conftest.py $(TESTS)
# With `repeatable`, Hypothesis draws the same examples in every run, and with `brokerdemo` new ones.
HYPOTHESIS_PROFILE = repeatable

.PHONY: up help test test-rest test-all test-long long-real long-simulated long-parts simulate unit coverage check \
  format examples bench docs reference pictures peers dist clean

up: $(PRODUCT)  ## run five brokers in the foreground; Ctrl-C stops them
	@$(COMPILE)
	@trap : INT; $(BIN)/brokerdemo up -n $(N) || [ $$? -eq 130 ]  # Ctrl-C is not an error

help:  ## list these targets
	@awk -F ':.*  [#]# ' 'NF == 2 { sub("%", "PART", $$1); printf "%-16s%s\n", $$1, $$2 }' Makefile

# Run those of TESTS that match a marker expression. tests/tiers.py explains the markers.
run_tests = $(COMPILE) && $(PYTEST) -q -n $(WORKERS) --dist worksteal --hypothesis-profile $(HYPOTHESIS_PROFILE) \
  -m '($(1)) and not long and not peers' $(TEST_PATHS)

test: $(STAMP)  ## run all tests that start no process, and a tour of the product with real processes
	@$(call run_tests,tour or not processes)

test-rest: $(STAMP)  ## run the other tests with real processes
	@$(call run_tests,processes and not tour)

test-all: $(STAMP)  ## run both test and test-rest; TESTS=PATH limits any of the three
	@$(call run_tests,processes or not processes)

test-long: $(STAMP)  ## run the checks that are too slow for every commit
	@$(MAKE) --no-print-directory --keep-going -j2 long-real long-simulated

# The parts with real processes wait for half of their time. Load cannot change the result of a simulation, so the
# simulated parts run meanwhile, at the lowest priority. Their output is held back, so that the two do not interleave.
run_parts = failed=; for part in $(1); do $(2) $(MAKE) test-long-$$part || failed="$$failed test-long-$$part"; done; \
  [ -z "$$failed" ] || { echo "to repeat the failed parts: make$$failed"; exit 1; }

long-real:
	+@$(call run_parts,$(filter-out $(SIMULATED_PARTS),$(LONG_PARTS)))

long-simulated:
	+@output=$$(exec 2>&1; $(call run_parts,$(SIMULATED_PARTS),nice -n 19)); status=$$?; printf '\n%s\n' "$$output"; exit $$status

# The parts of `make test-long`. Each runs alone as `make test-long-NAME`, and `rest` has all other long tests.
LONG_PARTS := scenarios dashboard explore explore-bugs explore-healthy certify-corpus commands sequences cluster \
  exercises upgrade released-manual seeds-1 broker-breakages server-breakages recipe-seeds \
  recipe-breakages rest
SIMULATED_PARTS := seeds-1 broker-breakages server-breakages recipe-seeds recipe-breakages
# Further seeds and exhaustive searches, which only the nightly workflow runs.
NIGHTLY_PARTS := seeds-2 recipe-seeds-2 random-faults explore-ourselves
LONG.dashboard := tests/brokerdemo/dashboard/
LONG.explore := tests/brokerdemo/testing/explore/ -k 'not test_ourselves'
LONG.explore-ourselves := tests/brokerdemo/testing/explore/test_ourselves.py
LONG.explore-bugs := tests/brokerdemo/test_corpora.py -k explore_finds
LONG.explore-healthy := tests/brokerdemo/test_corpora.py -k explore_passes
LONG.certify-corpus := tests/brokerdemo/test_corpora.py -k certify_finds
LONG.commands := tests/brokerdemo/cli/ -k 'not random_sequence'
LONG.sequences := tests/brokerdemo/cli/test_witness.py -k random_sequence
LONG.cluster := tests/brokerdemo/cluster/ -k 'not nightly-'
LONG.random-faults := tests/brokerdemo/cluster/test_random_faults.py -k nightly-
LONG.exercises := tests/brokerdemo/exercise/
LONG.upgrade := tests/upgrade/ -k 'not test_released_manual'
LONG.released-manual := tests/upgrade/test_released_manual.py
LONG.seeds-1 := tests/simulation/test_simulation.py -k 'not later_seeds and not 200_seeds'
LONG.seeds-2 := tests/simulation/test_simulation.py -k later_seeds
LONG.broker-breakages := tests/simulation/test_simulation.py -k '200_seeds and not servers'
LONG.server-breakages := tests/simulation/test_simulation.py -k '200_seeds and servers'
LONG.recipe-seeds := tests/simulation/test_recipe_histories.py -k first_seeds
LONG.recipe-seeds-2 := tests/simulation/test_recipe_histories.py -k later_seeds
LONG.recipe-breakages := tests/simulation/test_recipe_histories.py -k 200_seeds
LONG.rest = tests/ $(patsubst %,--deselect=%,$(sort $(filter tests/%,$(foreach part,$(LONG_PARTS:rest=),$(LONG.$(part))))))
LONG_WORKERS = $(shell $(PYTHON) -c 'import os; print(os.cpu_count() or 1)')
# These parts often wait, so they get another worker unless WORKERS is given. The simulation uses all cores by itself.
WAITING_PARTS := explore certify-corpus commands sequences exercises upgrade released-manual
$(WAITING_PARTS:%=test-long-%): LONG_WORKERS = $(if $(filter file,$(origin WORKERS)),$(call cores_plus,2),$(WORKERS))
$(SIMULATED_PARTS:%=test-long-%) test-long-seeds-2 test-long-recipe-seeds-2: LONG_WORKERS = 0
# A browser without a GPU needs a core besides its cluster's. With less, the page skips states that last a few seconds.
test-long-dashboard: LONG_WORKERS = $(shell $(PYTHON) -c 'import os; print((os.cpu_count() or 1) // 2)')

long-parts:  ## print the parts of test-long as JSON, for the nightly workflow
	@$(PYTHON) -c 'import json, sys; print(json.dumps(sys.argv[1:]))' $(LONG_PARTS) $(NIGHTLY_PARTS)

test-long-scenarios: $(STAMP)
	@$(COMPILE)
	$(PYTEST) -n $(LONG_WORKERS) scenarios/
	$(PYTEST) -n $(call cores_plus,2) scenarios/ --brokers-like-kafka --scenario-repeat 1

test-long-%: $(STAMP)  ## run one of those parts
	$(if $(LONG.$*),,$(error there is no part $*; choose from $(LONG_PARTS) $(NIGHTLY_PARTS)))
	@$(COMPILE)
	$(PYTEST) -n $(LONG_WORKERS) --maxschedchunk 1 -m long $(LONG.$*)

simulate: $(STAMP)  ## run the real brokers in a deterministic simulation, once for each of SEEDS=1-200
	@$(COMPILE)
	@$(BIN)/python -m tests.simulation $(SEEDS)

unit: HYPOTHESIS_PROFILE = unit
unit: export HISTORIES ?= 0:1
unit: $(STAMP)  ## run only the tests that start no process, with fewer random examples
	@$(call run_tests,not processes)

# Measuring slows every process, so a test that asserts a time may fail. The report is written all the same.
# A timeout uses a signal, because the usual method ends the worker, which loses its data.
coverage: export COVERAGE_ROOT := $(CURDIR)
coverage: $(STAMP)  ## map the lines and branches that all tests or TESTS=PATH reach, in build/coverage
	@$(COMPILE)
	@rm -rf build/coverage
	-env -u PYTHONDONTWRITEBYTECODE \
	  $(BIN)/coverage run -m pytest -n $(WORKERS) --dist worksteal --timeout 600 --timeout-method signal $(TEST_PATHS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report
	$(BIN)/coverage html

check: $(STAMP)  ## check lint, formatting and types
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

format: $(STAMP)  ## format the code, and fix what the linter can
	$(BIN)/ruff check --fix-only .
	$(BIN)/ruff format .

RUN_EXAMPLE := $(abspath $(BIN))/brokerdemo run -n 3 --topic orders:1:3 --

examples: $(PRODUCT)  ## run the tests of docs/containers.md (needs Maven 3.10, Java 25, Go 1.27 and Node 26)
	cd examples/junit && $(RUN_EXAMPLE) mvn -q -B test
	cd examples/go && go mod tidy && $(RUN_EXAMPLE) go test -count=1 -p 1 ./...
	cd examples/node && npm install --no-package-lock --no-audit --no-fund && $(RUN_EXAMPLE) node --test --test-concurrency=1

bench: $(STAMP)  ## measure docs/performance.md, and compare with Apache's servers if Java and Maven are installed
	@$(COMPILE)
	$(BIN)/python -m bench
	$(BIN)/python -m bench.rebalance --runs 2
	$(BIN)/python -m bench.commands_in_tests
	$(BIN)/brokerdemo scenario run bench/kills.py
	$(BIN)/python -m bench.startup
	$(BIN)/python -m bench.comparisons
	$(BIN)/python -m bench.idle
	$(BIN)/brokerdemo scenario run bench/prober.py
	$(BIN)/python -m bench.dashboard
	$(BIN)/python -m bench.flush
	$(BIN)/python -m bench.damage
	$(BIN)/python -m bench.latency
	$(BIN)/python -m bench.request_costs
	$(BIN)/python -m bench.acls
	$(BIN)/python -m bench.scrape
	$(BIN)/python -m bench.cluster_scale --svg docs/cluster-scale.svg
	$(BIN)/python -m bench.growth
	$(BIN)/python -m bench.features
	$(BIN)/python -m bench.many_partitions --runs 3
	$(BIN)/python -m bench.reassignment
	$(BIN)/python -m bench.ensemble --quick
	$(BIN)/python -m bench.ensemble_members
	$(BIN)/python -m bench.scale --svg docs/scale.svg
	$(BIN)/python -m bench.storage

docs: $(DOCS_VENV)/installed  ## build the manual as a site in build/site; fails on a broken link
	$(DOCS_VENV)/bin/python -m docs.build_site
	@echo "to read and search it: $(PYTHON) -m http.server --bind 127.0.0.1 --directory build/site"

$(DOCS_VENV)/installed: docs/requirements.txt
	$(PYTHON) -m venv --clear $(DOCS_VENV)
	$(DOCS_VENV)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile -r $<
	@touch $@

reference: $(STAMP)  ## regenerate docs/reference/ and the generated tables of other pages
	$(BIN)/python -m docs.reference

pictures: $(STAMP)  ## regenerate the screenshots, the animation and the plots in docs/ (needs Chromium)
	$(BIN)/python -m docs.pictures
	$(BIN)/python -m docs.experiment_pictures

peers: $(STAMP)  ## run the tests against Apache ZooKeeper and Kafka (skipped without Java and Maven)
	$(PYTEST) -m peers tests/

dist: $(STAMP)  ## build a wheel and an sdist in dist/, and run a scenario with each in a new virtual environment
	@rm -rf dist
	$(BIN)/python -m build --outdir dist
	@set -e; trial=$$(mktemp -d); trap 'rm -rf "$$trial"' EXIT; \
	for file in dist/*; do \
	  $(PYTHON) -m venv --clear "$$trial"; \
	  "$$trial/bin/python" -m pip install --quiet --disable-pip-version-check "$$file"; \
	  (cd "$$trial" && bin/brokerdemo scenario run kill_master); \
	  echo "$$file installs and works"; \
	done

# Stamp files: the environment is reinstalled only when the dependencies change. `make up` and `make examples` need
# only the product; the other targets also need the development tools.
$(PRODUCT): EXTRAS := [dashboard,metrics]
$(STAMP): EXTRAS := [dev]
$(PRODUCT) $(STAMP): pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; v = sys.version_info; sys.exit(0 if v >= (3, 15) else "brokerdemo needs Python >= 3.15, and $(PYTHON) is %d.%d. Try: make PYTHON=python3.15 $(MAKECMDGOALS)" % v[:2])'
	@echo "installing into $(VENV), which takes up to a minute:"
	@# Recreate an environment of an older Python, or one without pip, as an attempt without Debian's python3-venv leaves it.
	@$(BIN)/python -c 'import pip, sys; sys.exit(sys.version_info < (3, 15))' 2> /dev/null || $(PYTHON) -m venv --clear $(VENV)
	@{ $(BIN)/python -m pip install --disable-pip-version-check --no-compile -c constraints.txt -e '.$(EXTRAS)'; echo "exit $$?"; } | \
	while read -r line; do case $$line in \
	  Collecting*|*": started") line=$${line%% (*}; echo "  $${line%: started}";; \
	  "Installing collected"*) echo "  Unpacking all";; \
	  exit*) exit $${line#exit };; \
	esac; done
	@# Unlike pip, compile on all cores. A dependency's file that does not compile is no error.
	@$(BIN)/python -m compileall -qq -j 0 $(VENV)/lib || true
	@$(COMPILE)
	@touch $(PRODUCT) $@

clean:  ## remove the virtual environment, the caches and everything that was built
	rm -rf $(VENV) build dist .pytest_cache .mypy_cache .ruff_cache
