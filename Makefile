# The tasks of this repository. `make help` lists them.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c

# In CI, the target folder is outside the checkout, so that the next run finds the compiled
# dependencies.
ifdef CI
export CARGO_TARGET_DIR ?= $(HOME)/.cache/meridian/target
# CI builds nothing twice, so incremental compilation saves no time there. A killed build would also
# leave incremental files that cannot be linked.
export CARGO_INCREMENTAL := 0
endif
BUILT := $(or $(CARGO_TARGET_DIR),$(CURDIR)/target)
# The fault campaigns of `make chaos`. `meridian-chaos --help` explains them. NAME-light is the campaign
# NAME with `--light`.
CAMPAIGNS := kill-leader kill-follower pause-leader kill-all power-cut power-cut-one power-cut-control failing-disk \
	full-disk slow-disk partition one-way clocks damage positions out-of-memory members careless members-partition \
	rolling region takeover restore sessions flows sinks light-nodes light-nodes-partition \
	flows-light sessions-light sinks-light restore-light
CHAOS_FULL = $(filter-out %-light,$(or $(CAMPAIGN),$(CAMPAIGNS)))
CHAOS_LIGHT = $(patsubst %-light,%,$(filter %-light,$(or $(CAMPAIGN),$(CAMPAIGNS))))
CHAOS = $(BUILT)/debug/meridian-chaos --program $(BUILT)/debug/meridian --rate $(or $(RATE),1000) \
	--seed $(or $(SEED),1) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(REPORT),--report $(REPORT))
# With the profile and the features of the tests, so that nothing is compiled twice.
BUILD_CHAOS := scripts/cargo-compile test --locked --quiet --no-run --workspace --test tests --test campaigns
BUILD_OPTIMISED := scripts/cargo-compile build --locked --profile bench --workspace \
	--bin meridian --bin meridian-bench --bin meridian-chaos
# The traces of `make bench-traces`, and the program that replays them.
TRACES ?= liverpool_bus helsinki_quick edge_synthetic austin_raworder austin_dups austin_disorder austin_bus
REPLAY := cargo test --locked --profile bench -p meridian --test tests --
# Prints the tests that `--list` has found. Fails if there is none, which Cargo takes for a success.
SELECTED := grep ': test$$' || { echo "no test was found with the name in the Makefile" >&2; exit 1; }

# Hides the variables of `make fuzz` from the compilers and shells that it starts.
unexport TARGET SECONDS

.PHONY: help run check test nightly lint unit interop mixed-cluster simulate simulate-light \
	simulate-fleet optimised pgo bench bench-traces fuzz chaos release package fmt clean

help: ## lists the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 20

run: ## installs what is missing, builds, and starts the demo; Ctrl-C stops it
	@scripts/setup
	@echo "Building Meridian: several minutes the first time, then seconds."
	@scripts/cargo-compile build --locked --workspace --bin meridian
	@echo "meridian is $(BUILT)/debug/meridian"
	@exec $(BUILT)/debug/meridian demo

check: ## format, linters, and the unit tests of the crates that were edited: after each edit
	@scripts/setup --check
	@scripts/test check

test: ## installs what is missing, runs every check and every test
	@scripts/require-python
	@scripts/test

# If the tools for packages cannot be installed, only `make package` fails.
nightly: ## the long runs: generated input, many simulated seeds, all fault campaigns; HOURS=12 ONLY='chaos-*'
	@scripts/setup --tests
	-@scripts/setup --package
	@scripts/nightly $(CAMPAIGNS)

lint: ## format, linters, documentation of the code, licences and advisories
	@scripts/test setup build

unit: ## the Rust tests, the fault campaigns among them
	@scripts/test setup build unit

interop: ## real clients against the real binary
	@scripts/test setup interop

mixed-cluster: ## upgrades a cluster of the last release to this checkout, under load; ROUNDS=1
	@scripts/setup --tests
	@$(BUILD_CHAOS)
	@old=$$(scripts/last-release); $(BUILT)/debug/meridian-chaos rolling --program "$$old" \
		--other-program $(BUILT)/debug/meridian --rounds $(or $(ROUNDS),1) --rate $(or $(RATE),300)
	@MERIDIAN_LAST_RELEASE=$$(scripts/last-release) MERIDIAN_BIN=$(BUILT)/debug/meridian \
		tests-interop/run -o python_files=mixed_cluster.py

simulate: ## a cluster in one thread, from many seeds; SEEDS=0..1000
	@scripts/setup --check
	@cargo test --locked --workspace --test tests -- --list every_seed | $(SELECTED)
	@MERIDIAN_SEEDS="$(or $(SEEDS),0..1000)" cargo test --locked --workspace --test tests -- every_seed

simulate-light: ## the same with light nodes, and replicas that move; SEEDS=0..300
	@scripts/setup --check
	@cargo test --locked --workspace --test tests -- --list light_nodes_keep | $(SELECTED)
	@MERIDIAN_LIGHT_SEEDS="$(or $(SEEDS),0..300)" cargo test --locked --workspace --test tests -- light_nodes_keep

simulate-fleet: ## jobs, rules, tables and consumers while leaders fail; SEEDS=0..300
	@scripts/setup --check
	@cargo test --locked --workspace --test tests -- --list while_leaders_fail | $(SELECTED)
	@cargo test --locked --workspace --test tests -- --list replays_and_groups | $(SELECTED)
	@MERIDIAN_DUTY_SEEDS="$(or $(SEEDS),0..300)" MERIDIAN_CONSUMER_SEEDS="$(or $(SEEDS),0..300)" \
		cargo test --locked --workspace --test tests -- while_leaders_fail replays_and_groups

optimised: ## the programs for benchmarks, in target/release, without link-time optimisation
	@scripts/setup
	@scripts/pgo-build reuse bench $(BUILD_OPTIMISED)

pgo: ## the same after a training run, by which the compiler optimises them like a release
	@scripts/setup
	@scripts/pgo-build train bench $(BUILD_OPTIMISED)

bench: optimised ## criterion benchmarks, and the load generator beside mosquitto
	@scripts/setup --tests
	@cargo bench --locked -p meridian-mqtt -p meridian-geo-engine -p meridian-shard
	@bench/price peers --peer mosquitto

# A failed replay does not keep the others from running.
bench-traces: ## replays all recorded traces and compares every event with the expected ones
	@scripts/setup
	@$(REPLAY) --list a_replayed_trace | $(SELECTED)
	@$(REPLAY) --list leaders_killed_while_devices_cross | $(SELECTED)
	@status=0; \
	for trace in $(TRACES); do \
		MERIDIAN_TRACES=$$trace $(REPLAY) --nocapture a_replayed_trace || status=1; \
	done; \
	MERIDIAN_TRACES=austin_raworder MERIDIAN_FAULTS=$(or $(FAULTS),100) \
		$(REPLAY) --nocapture leaders_killed_while_devices_cross || status=1; \
	exit $$status

fuzz: ## generated input for one of fuzz/'s targets; TARGET=mqtt_codec SECONDS=600
	@scripts/fuzz build $(TARGET)
	@scripts/fuzz run "$(TARGET)" -max_total_time=$(or $(SECONDS),60) -print_final_stats=1
	@scripts/fuzz cmin "$(TARGET)"

chaos: ## faults on real nodes; CAMPAIGN="kill-all power-cut" ROUNDS=20 RATE=1000 SEED=1 REPORT=folder
	@scripts/setup --tests
	@$(BUILD_CHAOS)
	@failed=0; \
		$(if $(CHAOS_FULL),$(CHAOS) $(CHAOS_FULL) || failed=1;) \
		$(if $(CHAOS_LIGHT),$(CHAOS) --light $(CHAOS_LIGHT) || failed=1;) \
		exit $$failed

release: ## the program as it is released, target/release/meridian; takes up to an hour
	@scripts/setup
	@scripts/pgo-build train release scripts/cargo-release build --release \
		--bin meridian --bin meridian-bench

package: ## the release as a Debian package, a tar archive and a container image, in target/package
	@scripts/setup --package
	@packaging/build

fmt: ## formats the code
	@cargo fmt --all

clean: ## removes what was built, but not what was fetched
	@cargo clean
