# brokerdemo: `make up` and `make test` need Python >= 3.11 and make, nothing else.
PYTHON ?= python3
N ?= 5
# Test processes. Two more than there are cores: many tests wait for other processes. Each collects every test, so more
# than eight cost more than they bring.
WORKERS ?= $(shell $(PYTHON) -c 'import os; print(min(8, (os.cpu_count() or 1) + 2))')
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/installed
PRODUCT := $(VENV)/product

# Bytecode beforehand, so that a start never compiles: also where PYTHONDONTWRITEBYTECODE is set.
COMPILE := $(BIN)/python -m compileall -q brokerdemo coordination

# The tests' own bytecode is kept: without it every worker compiles every file.
PYTEST := env -u PYTHONDONTWRITEBYTECODE $(BIN)/python -m pytest

.PHONY: up test unit check format examples bench pictures peers dist clean

up: $(PRODUCT)  ## five brokers in the foreground; Ctrl-C stops them
	@$(COMPILE)
	@trap : INT; $(BIN)/brokerdemo up -n $(N) || [ $$? -eq 130 ]  # Ctrl-C is no error

test: $(STAMP)  ## the whole suite: units, real processes, scenarios
	@$(COMPILE)
	$(PYTEST) -n $(WORKERS) --dist worksteal
	$(PYTEST) scenarios/ -n 2

unit: $(STAMP)  ## the cores, which do no I/O, without their long random histories: half a minute
	$(PYTEST) -n $(WORKERS) --dist worksteal -k 'not simulation and not histories' \
	  $(addprefix tests/coordination/,wire processors tree zab storage) \
	  $(addprefix tests/brokerdemo/,kafka client storage replication controller coordinator judge)

check: $(STAMP)  ## the one gate: lint, format, types
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

format: $(STAMP)
	$(BIN)/ruff check --fix-only .
	$(BIN)/ruff format .

RUN_EXAMPLE := $(abspath $(BIN))/brokerdemo run -n 3 --topic orders:1:3 --

examples: $(PRODUCT)  ## the tests of docs/other-languages.md (needs Maven with Java 17, Go and Node 20)
	cd examples/junit && $(RUN_EXAMPLE) mvn -q -B test
	cd examples/go && go mod tidy && $(RUN_EXAMPLE) go test -count=1 -p 1 ./...
	cd examples/node && npm install --no-package-lock --no-audit --no-fund && $(RUN_EXAMPLE) node --test --test-concurrency=1

bench: $(STAMP)  ## every budget in the README, ours and the peer in turn
	@$(COMPILE)
	$(BIN)/python -m bench

pictures: $(STAMP)  ## the pictures of the dashboard in docs/ (needs Chromium)
	$(BIN)/python -m docs.pictures

peers: $(STAMP)  ## the same tests against the real Apache ZooKeeper (Java and Maven; skipped with the reason without)
	$(PYTEST) -m peers tests/

dist: $(STAMP)  ## a wheel and an sdist in dist/; each must install and survive a kill in an empty environment
	@rm -rf dist
	$(BIN)/python -m build --outdir dist
	@set -e; trial=$$(mktemp -d); trap 'rm -rf "$$trial"' EXIT; \
	for file in dist/*; do \
	  $(PYTHON) -m venv --clear "$$trial"; \
	  "$$trial/bin/python" -m pip install --quiet --disable-pip-version-check "$$file"; \
	  (cd "$$trial" && bin/brokerdemo scenario run kill_master); \
	  echo "$$file installs and works"; \
	done

# Marker files, so that a changed dependency list installs again and nothing else does. `make up` needs the product
# only; everything else needs the tools of a developer, too.
$(PRODUCT): EXTRAS := [dashboard]
$(STAMP): EXTRAS := [dev]
$(PRODUCT) $(STAMP): pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; v = sys.version_info; sys.exit(0 if v >= (3, 11) else "brokerdemo needs Python >= 3.11, and $(PYTHON) is %d.%d. Try: make PYTHON=python3.12 $(MAKECMDGOALS)" % v[:2])'
	@echo "installing into $(VENV), which takes up to a minute:"
	@# Repairs an environment without pip, as a try without Debian's package python3-venv leaves it.
	@$(BIN)/python -m pip --version > /dev/null 2>&1 || $(PYTHON) -m venv --clear $(VENV)
	@{ $(BIN)/python -m pip install --disable-pip-version-check -c constraints.txt -e '.$(EXTRAS)'; echo "exit $$?"; } | \
	while read -r line; do case $$line in \
	  Collecting*|*": started") line=$${line%% (*}; echo "  $${line%: started}";; \
	  "Installing collected"*) echo "  Unpacking all";; \
	  exit*) exit $${line#exit };; \
	esac; done
	@$(COMPILE)
	@touch $(PRODUCT) $@

clean:
	rm -rf $(VENV) dist .pytest_cache .mypy_cache .ruff_cache
