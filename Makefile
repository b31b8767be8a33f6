# Start with `make run` and `make test`. `make help` lists the other targets.

GO          ?= go
GOVULNCHECK ?= golang.org/x/vuln/cmd/govulncheck@v1.11.0
VULNDB      ?= https://vuln.go.dev
# The toolchain of make release, which Go downloads. RELEASE_GO=local uses the installed one.
RELEASE_GO  ?= go1.27.5
FUZZTIME    ?= 30s
SEEDS       ?= 10000
FROM        ?= 1
COUNT       ?= 3
PACKAGES    ?= work
# The time after which the tests of one package count as hung.
HUNG_AFTER  ?= 20m
# A file of JSON lines for `make load`. If it is empty, a data set is generated.
DATASET     ?=

# The pattern "work" matches the packages of all modules in go.work. The slowest packages are listed
# first so that they start first. The vet target has already run go vet. Results are not cached,
# because go test does not track the sources of the programs that some tests build and run.
TEST         = $(GO) test -count=1 -vet=off -timeout $(HUNG_AFTER)
SLOWEST     := ./engine ./distrib/node ./distrib/node/internal/testing/chaos ./distrib/node/internal/peers/meta ./internal/testing/tidy ./wal
# All packages, for tools that do not know the pattern "work".
MODULES     := ./... ./adapters/... ./cmd/... ./distrib/... ./distrib/node/... ./perf/...
# Many packages mostly wait for timers and disks, so make test runs two more than there are cores.
JOBS        ?= $(shell echo $$(($$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 2)))
# make test skips or shrinks slow tests. test-all clears this variable.
SHORT       := -short
# The packages that make race tests besides engine. Package node runs whole clusters.
RACE        = ./distrib/node ./adapters/... ./memtable ./internal/lsm/manifest ./internal/base/vfs $(RACE_MORE)
# make acceptance adds these. It skips single-threaded packages, and those whose nodes are separate programs.
RACE_SLOW   = ./wal ./internal/lsm/cache ./compaction $(shell $(GO) list ./distrib/... ./distrib/node/... | grep -vE '/(api|chaos|check|node|register|ring|runbook|sim|vclock)$$')
PLATFORMS   := linux/386 linux/arm linux/arm64 darwin/arm64 freebsd/amd64 openbsd/amd64
# Package engine and the packages of this module that it uses.
ENGINE       = $$($(GO) list -deps -f '{{if and .Module .Module.Main}}{{.ImportPath}}{{end}}' ./engine)
# These tests take minutes under the race detector. Only make soak runs them that way.
RACE_SKIP   ?= ^Test(Convergence|Metamorphic|(Fault|Feature)Campaign|KillDuringLoad|DeepTreeWriteAmplification|Crash(AtEverySync(Point)?|NeverPunchesLiveValue)|ErrorAtEvery(Call|Operation)|Every(Block)?Gap|BacklogBound|MemoryBudget|Switching|Tiers(Adapt|OnSkewedReads)|(Compressed)?HotSetSurvivesScan|Zipf|ShiftOfBlockSizes|CacheHoldsCompressedData|ReadsDegradeGradually|UnpartitionedTablesExceedCache|DiskReadsPerOperation)$$
# The engine's tests with concurrent callers. make acceptance adds the others.
RACE_ENGINE ?= Concurren|Race|Group|Stall|Close|While|During|Pool|Swap
SIM         := ./distrib/node/internal/testing/sim
ACCEPTANCE  := acceptance-tests acceptance-race mutants portability peers-test sim
DEPLOY      := systemd compose kubernetes power upgrade arm64
# A recipe that names MAKE itself runs even under make -n, and would report steps as passed.
SUBMAKE     := $(MAKE) --no-print-directory
# $(call steps,LIST) is STEPS, or all of LIST if STEPS is empty.
steps        = $(foreach step,$(filter-out $1,$(STEPS)),$(error unknown step $(step): want one of $1)) $(or $(STEPS),$1)

.DEFAULT_GOAL := help
# The steps of a tier each use every core, so they run one after another.
.NOTPARALLEL:
# Trade memory for CPU time in the compiler, the linker and the tests. The nodes of fault tests and
# the processes whose memory is measured keep the default.
test vet lint api-check nocgo fuzz-short: export GOGC ?= 400

.PHONY: help
help: ## list the targets
	@awk -F':.*## ' '/^[a-z-]+:.*## / {printf "  make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: check-tools
check-tools:
	@.ci/tools build

.PHONY: build
build: check-tools ## build bin/kvnode, bin/kvctl and bin/kvbench
	$(GO) build -buildvcs=auto -o bin/ ./cmd/...

.PHONY: release
release: check-tools ## write stripped binaries, checksums, licenses and the list of tags to dist/
	rm -rf dist
	GOTOOLCHAIN=$(RELEASE_GO) .ci/release dist -trimpath

.PHONY: vulncheck
vulncheck: ## look for known vulnerabilities in the dependencies and in the toolchain of a release
	GOTOOLCHAIN=$(RELEASE_GO) $(GO) run $(GOVULNCHECK) -db $(VULNDB) $(MODULES)

.PHONY: freeze
freeze: ## write the fixtures and API baselines of VERSION (default: that of go.work) to testdata/releases
	@.ci/compat freeze $(VERSION)

.PHONY: run
run: build ## start a three-node cluster with a shell (without a terminal, a guided tour)
	@bin/kvnode demo

.PHONY: load
load: build ## load and verify a data set, and print the write-amplification report
	bin/kvbench load --verify $(if $(DATASET),"$(DATASET)",--generate 60000)

.PHONY: test
test: check-tools vet ## the quick tier: every package; needs only Go and a C compiler
	$(TEST) -p $(JOBS) $(SHORT) $(SLOWEST) work

.PHONY: test-all
test-all: SHORT :=
test-all: test-tools test lint api-check race nocgo fuzz-short ## the CI tier: make test at full size, and the slow checks

.PHONY: acceptance
acceptance: ## the release tier: the slowest tests and checks; STEPS="sim" selects steps
	@.ci/steps "$(SUBMAKE) SEEDS=2000" $(call steps,$(ACCEPTANCE))

.PHONY: test-deploy
test-deploy: build ## the deployment tier, as root: the files in deploy/, power cuts and an upgrade; STEPS="power" selects steps
	@.ci/steps deploy/test/run $(call steps,$(DEPLOY))

acceptance-tests acceptance-race mutants: export HUNG_AFTER = 1h

.PHONY: acceptance-tests
acceptance-tests: test-tools
	@.ci/tools deploy
	CAMBIUM_ACCEPTANCE=1 $(TEST) ./distrib/node/internal/testing/runbook $(SLOWEST) work

# By default the detector remaps the shadow memory of every large allocation, which slows the tests
# of large values.
acceptance-race: export GORACE ?= clear_shadow_mmap_threshold=1073741824

.PHONY: acceptance-race
acceptance-race: test-tools
	@if [ "$$($(GO) env CGO_ENABLED)" = 0 ]; then echo "the race detector needs cgo and a C compiler" >&2; exit 1; fi
	CAMBIUM_ACCEPTANCE=1 $(MAKE) race RACE_ENGINE= RACE_MORE="$(RACE_SLOW)"

.PHONY: stress
stress: check-tools ## look for flaky tests: repeat PACKAGES COUNT times, shuffled, on a busy machine
	.ci/stress $(SHORT) -count=$(COUNT) $(PACKAGES)

.PHONY: vet
vet: ## run gofmt and go vet
	@out=$$(gofmt -l .); if [ -n "$$out" ]; then echo "run gofmt -w on these files:"; echo "$$out"; exit 1; fi
	$(GO) vet work

.PHONY: tidy
tidy: ## run go mod tidy in every module
	@.ci/tidy . adapters distrib distrib/node perf cmd perf/peers

.PHONY: lint
lint: ## run golangci-lint with the rules in .golangci.yml
	@.ci/tools lint $(MODULES)

.PHONY: api-check
api-check: ## check the supported Go API and the .proto files for breaking changes
	@.ci/compat check

.PHONY: test-tools
test-tools: ## install the programs that the full tests and the benchmarks need, such as RocksDB
	@.ci/tools test

MUTATED = $(SIM) ./engine ./distrib/internal/model/register ./distrib/internal/model/txn \
	./distrib/node/internal/coord/linear ./distrib/node/internal/upkeep/repair

.PHONY: mutants
mutants: ## enable known bugs one at a time and check that the tests catch each
	$(GO) vet -tags mutants $(MUTATED) ./internal/testing/mutants
	$(TEST) -tags mutants $(MUTATED) -run Mutants -v

.PHONY: refind
refind: ## restore old bugs one at a time and search for each with the random tests; BUGS="overlap 6a3db92b" selects some
	@.ci/refind $(BUGS)

.PHONY: race
race: ## run the concurrent packages under the race detector
	@if [ "$$($(GO) env CGO_ENABLED)" = 0 ]; then echo "skipped: the race detector needs cgo and a C compiler"; \
	else set -ex; $(TEST) -race -short -skip '$(RACE_SKIP)' -run '$(RACE_ENGINE)' ./engine; \
	$(TEST) -race -short -skip '$(RACE_SKIP)' $(RACE); fi

.PHONY: nocgo
nocgo: ## build every module without cgo; portability tests the engine without it
	CGO_ENABLED=0 $(GO) build -gcflags='-N -l -dwarf=false' work

.PHONY: portability
portability: ## build the engine for every platform, and test it as linux/386
	@set -e; for p in $(PLATFORMS); do echo "building for $$p"; CGO_ENABLED=0 GOOS=$${p%/*} GOARCH=$${p#*/} $(GO) build ./engine; done
	@if [ "$$($(GO) env GOHOSTOS)/$$($(GO) env GOHOSTARCH)" = linux/amd64 ]; then arch=386; \
	else echo "this machine cannot run linux/386; testing natively without cgo"; arch=; fi; \
	set -x; CGO_ENABLED=0 GOARCH=$$arch $(TEST) -short $(ENGINE)

.PHONY: fuzz-short
fuzz-short: ## run each fuzz target for 3 s
	FUZZTIME=3s .ci/fuzz

.PHONY: fuzz
fuzz: ## run each fuzz target for FUZZTIME (30s)
	FUZZTIME=$(FUZZTIME) .ci/fuzz

.PHONY: peers
peers: ## build the programs for comparing with Pebble, Badger, RocksDB, etcd, NATS and Redis
	@.ci/tools peers
	.ci/tools peers-build "$(CURDIR)/bin/kvbench-peers"
	cd perf/peers && $(GO) build -o ../../bin/ ./etcd-peer ./nats-peer

.PHONY: peers-test
peers-test: ## test the adapters of the other engines, and interchange with RocksDB's library
	@.ci/tools peers
	cd perf/peers && $(GO) vet $$(../../.ci/tools peers-tags) ./... && $(TEST) $$(../../.ci/tools peers-tags) ./...

.PHONY: soak
soak: ## long fault tests, the largest campaigns and 1,000 simulated nodes (hours); STEPS="chaos-3 topology" selects steps
	.ci/soak $(STEPS)

.PHONY: sim
sim: ## simulate SEEDS clusters, starting at seed FROM; TXNS=1 takes only seeds with transactions
	$(GO) test -count=1 -timeout 0 $(SIM) -run 'TestSeeds$$' -from $(FROM) -seeds $(SEEDS) $(if $(TXNS),-txns) -v

.PHONY: bench
bench: build peers ## run the benchmarks (about six hours) and write docs/results/benchmarks.md; STEPS="mission deep" selects steps
	.ci/bench $(STEPS)

.PHONY: microbench
microbench: ## run the benchmarks of single packages
	$(GO) test -run '^$$' -bench . -benchmem ./memtable ./sstable/... ./wal ./internal/lsm/cache ./compaction ./distrib/internal/model/ring
