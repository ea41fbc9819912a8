# Holdfast: `make help` lists what there is. `verify` only reads, `fix` writes.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory --no-builtin-rules

HOST_PYTHON ?= python$(file < .python-version)
VENV := .venv
BIN := $(VENV)/bin
PYTHON := $(BIN)/python
DEBIAN_PYTHON := build/debian-python/bin/python
PIP := $(PYTHON) -m pip --disable-pip-version-check --quiet
NATIVE := --manifest-path native/Cargo.toml --locked
# Tools that run one another (protoc its plugins, maturin cargo) find the locked ones.
export PATH := $(CURDIR)/$(BIN):$(PATH)
# Registries that stall or are away for a moment are asked again.
export PIP_RETRIES ?= 10
export PIP_DEFAULT_TIMEOUT ?= 60
export UV_HTTP_RETRIES ?= 10
export UV_HTTP_TIMEOUT ?= 120
export CARGO_NET_RETRY ?= 10
# The model hub's client crashes with an inherited timeout of many days, which overflows epoll.
export HF_HUB_ETAG_TIMEOUT := 300
# Many container images set it; each daemon and engine of a test would recompile its sources.
unexport PYTHONDONTWRITEBYTECODE

native_sources := $(shell find native -path native/target -prune -o -type f \
	\( -name '*.rs' -o -name '*.toml' -o -name '*.lock' -o -name '*.py' -o -name '*.pyi' \) -print)
proto_sources := $(wildcard proto/holdfast_proto/*.proto)
engines := $(patsubst ops/engines/%.lock,%,$(wildcard ops/engines/*.lock))
# Makes the build hook take the native module that is built already.
with_native = HOLDFAST_NATIVE_WHEEL="$$(echo "$(CURDIR)"/build/wheel/*.whl)"
python_code := proto kvstore datanode metanode client gateways cli bench ops

# ---------------------------------------------------------------- what a person runs

.PHONY: help
help:  ## list the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /\1\t/' \
		| awk -F '\t' '{printf "  %-17s %s\n", $$1, $$2}'

# Variables of `make run`, all optional: TRACE=path, BLOCK_KIB=, ARENA_MIB=, KILL=0, SESSIONS=
run_options := $(if $(TRACE),--trace '$(TRACE)') $(if $(BLOCK_KIB),--block-kib $(BLOCK_KIB)) \
	$(if $(ARENA_MIB),--arena-mib $(ARENA_MIB)) $(if $(KILL),--kill $(KILL)) \
	$(if $(REDUNDANCY),--redundancy '$(REDUNDANCY)') $(if $(SESSIONS),--sessions $(SESSIONS))

.PHONY: run
run: install  ## replay conversations and agents on a real cluster (TRACE= SESSIONS= BLOCK_KIB= ARENA_MIB= KILL=0 REDUNDANCY=single)
	@$(PYTHON) -m bench.replay $(run_options)

.PHONY: demo
demo: install  ## documents to vectors, tables, an agent's mount and the audit log, on a local cluster
	@[ "$$(id -u)" = 0 ] || $(PYTHON) -m ops.programs fusermount3
	@$(PYTHON) -m bench.demo

.PHONY: bench
bench: install  ## measure against raw TCP, memcpy and LRU; writes build/bench.json
	@$(PYTHON) -m bench

# BENCH= options of bench/engines, as "--quick" or "--only decode".
.PHONY: bench-engines
bench-engines: install engines-vllm  ## measure a real vLLM; writes build/bench-engines.json
	@$(PYTHON) -m bench.engines $(BENCH)

# ONLY= parts to run; the figures of the others are kept. BENCH= options, as "--quick".
.PHONY: bench-peers
bench-peers: install build/peers.stamp  ## measure beside the peers (ONLY=); writes build/bench-peers.json
	@$(PYTHON) -m ops.programs peers minio rclone || echo "the parts that need these programs will fail"
	@$(if $(filter vectors,$(or $(ONLY),vectors)),$(PYTHON) -m bench.peers.vectors.corpus)
	@$(PYTHON) -m bench.peers $(if $(ONLY),--only $(ONLY)) $(BENCH)

# ONLY= scenarios to run; the figures of the others are kept.
.PHONY: load
load: install build/locust.stamp  ## load several tenants with locust (ONLY=); writes build/load.json
	@$(PYTHON) -m bench.load $(if $(ONLY),--only $(ONLY))

# NODES= data nodes (1000), TENANTS= (10000).
.PHONY: simulate-scale
simulate-scale: install  ## the control plane of a large cluster (NODES= TENANTS=); writes build/scale.json
	@$(PYTHON) -m bench.scale $(if $(NODES),--nodes $(NODES)) $(if $(TENANTS),--tenants $(TENANTS))

cargo_test := cargo test $(NATIVE) --release --workspace --exclude holdfast-native \
	--exclude holdfast-bench-binding --quiet
# SECURE=1 turns on TLS and encryption at rest in the clusters of `test` and `chaos`.
export HOLDFAST_SECURE := $(or $(SECURE),$(HOLDFAST_SECURE))
# WORKERS= pytest processes (two for each core, and one more). tests/support/selection.py makes the groups.
parallel := --numprocesses $(or $(WORKERS),auto) --dist loadgroup --no-loadscope-reorder

.PHONY: test test-native test-python build-tests
test: install  ## the Python and Rust tests, without long passes and outside programs (SECURE=1)
	@$(MAKE) --keep-going $(if $(filter 0,$(WORKERS)),,--jobs 2) test-python test-native

# Needs no .venv, so it can run beside `make install`.
build-tests:
	@$(cargo_test) --no-run

test-native: install
	@echo "== Rust tests"
	@$(cargo_test) --no-fail-fast $(if $(filter 1,$(HOLDFAST_FULL)),-- --include-ignored) \
		>build/cargo-test.log 2>&1 || { cat build/cargo-test.log; exit 1; }
	@awk '/^test result: / { passed += $$4; failed += $$6 } \
		END { printf "\ntest result: ok. %d passed; %d failed\n", passed, failed }' build/cargo-test.log

test-python: install build/compiler.stamp
	@echo "== Python tests"
	@$(PYTHON) -m pytest -q $(parallel) -m 'not programs'

.PHONY: test-programs test-long test-fifth test-full programs-test programs-full
test-programs: install build/compiler.stamp programs-test  ## the tests with Kubernetes, Helm and other downloads (2 GB)
	@$(PYTHON) -m pytest -q $(parallel) -m programs

# AREA= folders or files below tests/, as "gateways/s3" or "client/sites metanode".
test-long: install build/compiler.stamp programs-full  ## the long Python passes (AREA=)
	@HOLDFAST_FULL=1 $(PYTHON) -m pytest -q $(parallel) --long $(addprefix tests/,$(AREA))

# The commit chooses by default. Loops keep their short lengths and seeds, so that a run repeats.
FIFTH ?= $(shell echo $$((0x$$(git rev-parse HEAD | cut -c 1-8) % 5 + 1)))
test-fifth: install build/compiler.stamp programs-test  ## a fifth of the long passes that are not `heavy` (FIFTH=1 to 5)
	@echo "== to repeat this choice: make test-fifth FIFTH=$(FIFTH)"
	@$(PYTHON) -m pytest -q $(parallel) --fifth $(FIFTH)

# TESTS= options of pytest, as "-k mounts". Some tests take longer than faulthandler's timeout.
.PHONY: test-kubernetes
test-kubernetes: install build/release-5eaaf4c0.stamp  ## the chart and the CSI driver under a real kubelet, as root (TESTS=)
	@[ "$$(id -u)" = 0 ] || { echo "make test-kubernetes needs root, to run containers"; exit 1; }
	@$(PYTHON) -m ops.programs containerd crun debootstrap etcd fsx helm host-local \
		kube-apiserver@1.34 kubelet
	@$(PYTHON) -m pytest -v --long -o faulthandler_timeout=0 tests/kubernetes $(TESTS)

test-full: export HOLDFAST_FULL := 1
test-full: programs-full  ## everything, with the long passes: tests, the demo, chaos, the whole rig, all engine cases
	@$(MAKE) --keep-going test test-programs test-kubernetes demo chaos rig rig-oldest rig-pyverbs test-engines test-aarch64

programs-test: build/venv.stamp
	@$(PYTHON) -m ops.programs test || echo "the tests that need these programs will fail"
	@$(PYTHON) ops/engines/vllm_sources.py || echo "the tests that need vLLM's sources will fail"

programs-full: programs-test
	@$(PYTHON) -m ops.programs full || echo "the tests that need these programs will fail"

.PHONY: released-surface
released-surface: install build/release-5eaaf4c0.stamp  ## record what the last release offered, for the compatibility tests (writes)
	@$(PYTHON) -m tests.repository.record_release 5eaaf4c0

.PHONY: test-aarch64
test-aarch64: build/venv.stamp  ## the data node's Rust tests for 64-bit Arm, under qemu-user
	@$(PYTHON) -m ops.aarch64

# A release, for the rolling upgrade tests. It runs on Debian's Python with the locked
# dependencies, and is not optimized, because that would take much longer than its tests.
build/release-%.stamp: | build/debian-python.stamp
	@echo "== building the release $*"
	@mkdir -p build/release-$* && git archive $* | tar --extract --directory build/release-$*
	@cd build/release-$*/native && CARGO_PROFILE_RELEASE_OPT_LEVEL=0 \
		maturin build --locked --quiet --profile release --out ../wheel
	@$(PIP) install --no-deps --upgrade --target build/release-$*/site build/release-$*/wheel/*.whl
	@cd build/release-$*/proto && python -m grpc_tools.protoc --proto_path=. --python_out=. \
		--grpc_python_out=. holdfast_proto/*.proto
	@touch $@

# A release's native module as users got it, for benchmarks beside that release.
.PRECIOUS: build/release-%.stamp
build/optimized-%.stamp: build/release-%.stamp
	@echo "== optimizing the release $*"
	@cd build/release-$*/native && maturin build --locked --quiet --out ../optimized-wheel
	@$(PIP) install --no-deps --upgrade --target build/release-$*/optimized-site \
		build/release-$*/optimized-wheel/*.whl
	@touch $@

# SEED= (random), MINUTES= of faults (3), CHAOS= options, as "--faults kill disk" or "--out FILE".
# ONLY= cluster, sites, recovery, mistakes or producers. By default all run; with CHAOS=, only the cluster.
chaos_modules := $(or $(ONLY),$(if $(CHAOS),cluster,cluster sites recovery mistakes producers))
chaos_modules := $(patsubst %.cluster,%,$(chaos_modules:%=tests.chaos.%))
.PHONY: chaos
chaos: install  ## a cluster, three sites, disaster recovery, an operator's mistakes and Kafka's producers (ONLY= SEED= MINUTES= CHAOS= SECURE=1)
	@for module in $(chaos_modules); do $(PYTHON) -m $$module $(if $(SEED),--seed $(SEED)) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(CHAOS); done

# CASES= names (all).
.PHONY: test-engines test-engines-core
test-engines: engines build/debian-python.stamp  ## cases with the real engines (CASES=); writes build/engines.json
	@$(PYTHON) -m ops.programs engines || echo "the cases that need these programs will fail"
	@$(PYTHON) -m tests.engines.real $(CASES)

test-engines-core: install engines-vllm  ## the engine cases that CI runs
	@$(PYTHON) -m tests.engines.real --core

# RIG= options, as "--only verbs_write", "--guests 2" or "--keep".
.PHONY: rig rig-core rig-pyverbs rig-oldest
rig: build/debian-python.stamp  ## RDMA's scenarios in virtual machines with soft-RoCE (RIG=); writes build/rig.json
	@$(DEBIAN_PYTHON) -m ops.soft_roce $(RIG)

rig_core := rdma_conformance rdma_blocks rdma_no_late_bytes rdma_node_killed rdma_hostile_callers

rig-core: build/debian-python.stamp  ## the RDMA scenarios that CI runs
	@$(DEBIAN_PYTHON) -m ops.soft_roce $(rig_core:%=--only %)

rig_oldest := flash_and_mount rdma_blocks rdma_volumes rdma_port_down

rig-oldest: build/debian-python.stamp  ## a cluster on the oldest supported kernel, Debian 11's Linux 5.10
	@$(DEBIAN_PYTHON) -m ops.soft_roce --kernel linux-image-amd64@bullseye --out build/rig-oldest.json \
		$(rig_oldest:%=--only %)

rig-pyverbs: install
	@$(PYTHON) -m ops.soft_roce --pyverbs 59.0 --out build/rig-pyverbs.json $(RIG)

.PHONY: check
check: install build/compiler.stamp  ## inner loop: fast tests only
	@cargo test $(NATIVE) --release --quiet -p holdfast-wire >build/cargo-check.log 2>&1 \
		|| { cat build/cargo-check.log; exit 1; }
	@$(PYTHON) -m pytest -q $(parallel) -m 'not process and not slow and not programs' --timeout 60

# Each part says what is wrong by itself: `make -k verify` goes on after one that fails.
verify_parts := verify-format verify-lint verify-types verify-imports verify-stubs verify-rust \
	verify-repository verify-docs

.PHONY: verify $(verify_parts)
verify: $(verify_parts)  ## formats, lints, types, import directions, limits; only reads

verify-format: install
	@$(BIN)/ruff format --check --quiet . || { echo "run: make fix"; exit 1; }
	@cargo fmt --manifest-path native/Cargo.toml --all --check
	@echo "formats: clean"

verify-lint: install
	@$(BIN)/ruff check --quiet .
	@echo "ruff: clean"

verify-types: install
	@$(BIN)/mypy --no-error-summary $(python_code)
	@echo "mypy --strict: clean"

verify-imports: install
	@$(BIN)/lint-imports --no-logo >build/lint-imports.log || { cat build/lint-imports.log; exit 1; }
	@echo "import directions: kept"

verify-stubs: install
	@$(PYTHON) -m mypy.stubtest holdfast_native --mypy-config-file pyproject.toml \
		>build/stubtest.log || { cat build/stubtest.log; exit 1; }
	@echo "native stubs: match"

# With --release, clippy reuses the build scripts and macros that the tests have compiled.
verify-rust: install
	@cargo clippy $(NATIVE) --release --workspace --all-targets --quiet -- -D warnings
	@echo "clippy: clean"

verify-repository: install
	@$(PYTHON) -m pytest -q --no-header tests/repository

verify-docs: docs
	@echo "docs: built"

# --quiet would hide the warnings, and then --strict would not count them.
.PHONY: docs
docs: build/venv.stamp  ## the manual and the Python API reference as a searchable site, in build/docs
	@$(BIN)/mkdocs build --strict --config-file ops/docs/mkdocs.yml >build/docs.log 2>&1 \
		|| { cat build/docs.log; exit 1; }

.PHONY: fix
fix: install  ## format, and mend what linters can mend
	@$(BIN)/ruff check --fix --quiet . || true
	@$(BIN)/ruff format --quiet .
	@$(PYTHON) ops/generate_reference.py
	@cargo fmt --manifest-path native/Cargo.toml --all

.PHONY: wheels
wheels: build/native.stamp  ## the wheel and the source archive into dist/
	@rm -f dist/holdfast*.whl dist/holdfast*.tar.gz
	@$(with_native) $(PYTHON) -m hatchling build

.PHONY: test-install
test-install: wheels  ## install the wheel into a clean environment and run the README's example
	@$(PYTHON) ops/check_install.py dist/*.whl

.PHONY: lock
lock: build/venv.stamp  ## resolve requirements.lock again (writes)
	@$(PYTHON) ops/lock_requirements.py

# Those of engines, one at a time: lock-vllm and so on.
.PHONY: $(engines:%=lock-%)
$(engines:%=lock-%): lock-%: build/venv.stamp
	@$(PYTHON) -m ops.engines.lock $*

.PHONY: clean
clean:  ## remove what was built, keep .venv and native/target
	@rm -rf build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	@rm -f proto/holdfast_proto/*_pb2*.py proto/holdfast_proto/*_pb2*.pyi

# ---------------------------------------------------------------- what those need

.PHONY: venv native proto install
venv: build/venv.stamp  ## .venv with the locked dependencies
native: build/native.stamp  ## build the native wheel and install it, when a source changed
proto: build/proto.stamp  ## generate the code of the gRPC contracts
install: build/install.stamp  ## all of it, ready to run

# uv unpacks much faster than pip, but ignores pip's settings. So pip installs if those name an
# index, or if uv fails. Python compiles a module when it is first imported: most never are.
build/venv.stamp: requirements.lock .python-version
	@mkdir -p build
	@[[ -x $(PYTHON) && "$$($(PYTHON) -V)" = "$$($(HOST_PYTHON) -V)" ]] \
		|| { echo "making .venv"; $(HOST_PYTHON) -m venv --clear $(VENV); }
	@echo "installing the locked dependencies"
	@awk '/^[a-z]/ { is_uv = /^uv==/ } is_uv' requirements.lock >build/uv.lock
	@$(PIP) install --require-hashes -r build/uv.lock
	@[[ "$$($(PYTHON) -m pip config list)" != *index* ]] \
		&& $(BIN)/uv --quiet pip install --python $(PYTHON) --require-hashes -r requirements.lock \
		|| $(PIP) install --no-compile --require-hashes -r requirements.lock
	@touch $@

build/native.stamp: build/venv.stamp $(native_sources)
	@echo "building the native wheel (minutes the first time)"
	@rm -rf build/wheel
	@cd native && ../$(BIN)/maturin build --locked --quiet --out ../build/wheel \
		>../build/native.log 2>&1 || { cat ../build/native.log; exit 1; }
	@$(PIP) install --no-deps --force-reinstall build/wheel/*.whl
	@touch $@

build/proto.stamp: build/venv.stamp $(proto_sources) proto/generate.py
	@$(PYTHON) proto/generate.py >/dev/null
	@touch $@

build/install.stamp: build/venv.stamp build/native.stamp build/proto.stamp pyproject.toml \
		kvstore/holdfast_kvstore/version.py
	@$(with_native) $(PIP) install --no-deps --no-build-isolation -e .
	@touch $@

# Debian builds pyverbs only for its own Python, so the rig has an environment of that version.
build/debian-python.stamp: build/install.stamp
	@$(BIN)/uv --quiet venv --allow-existing --python /usr/bin/python3 build/debian-python
	@$(BIN)/uv --quiet pip install --python $(DEBIAN_PYTHON) --require-hashes -r requirements.lock
	@$(BIN)/uv --quiet pip install --python $(DEBIAN_PYTHON) --no-deps --reinstall build/wheel/*.whl
	@$(with_native) $(BIN)/uv --quiet pip install --python $(DEBIAN_PYTHON) --no-deps \
		--no-build-isolation -e .
	@touch $@

# Tests run the GPU's kernel on the host, which takes a C++ compiler.
build/compiler.stamp: ops/compiler.lock build/venv.stamp
	@for name in c++ g++ clang++; do command -v $$name >/dev/null && exit 0; done; \
		$(PIP) install --require-hashes -r ops/compiler.lock
	@touch $@

build/locust.stamp: bench/load/requirements.lock build/install.stamp
	@echo "installing locust"
	@rm -rf build/locust
	@$(PYTHON) -m uv --quiet pip install --python $(PYTHON) --target build/locust \
		--require-hashes --requirement $<
	@touch $@

build/peers.stamp: bench/peers/requirements.lock bench/peers/install.py \
		bench/peers/kv/verbs_stub.c bench/peers/volumes/etcd_load.c build/install.stamp
	@echo "installing the peers"
	@$(PYTHON) -m bench.peers.install
	@touch $@

# An environment for each engine that has a lock: build/engines/NAME, made once.
.PHONY: engines $(engines:%=engines-%)
engines: install $(engines:%=engines-%)  ## environments of real engines, gigabytes (one: engines-vllm)
$(engines:%=engines-%): engines-%: build/engines/%/holdfast.stamp

.PRECIOUS: build/engines/%/locked.stamp build/engines/%/holdfast.stamp
build/engines/%/locked.stamp: ops/engines/%.lock ops/engines/install.py build/venv.stamp
	@echo "installing the environment of $* (gigabytes the first time)"
	@$(PYTHON) ops/engines/install.py $* locked
	@touch $@

build/engines/%/holdfast.stamp: build/engines/%/locked.stamp build/install.stamp
	@$(PYTHON) ops/engines/install.py $* holdfast
	@touch $@
