# Every task of this project has a target here. `make help` lists the common ones, and docs/testing.md the others.
# run, test and build need only Go, gcc, git and make. Other programs are cached by version in $(CACHE).

SHELL := bash
.SHELLFLAGS := -o pipefail -ec
.DEFAULT_GOAL := build
# No target is a file. Go knows what is up to date.
MAKEFLAGS += --always-make --no-print-directory

CACHE ?= $(or $(PEBBLEDASH_CACHE),$(HOME)/.cache/pebbledash)
export PEBBLEDASH_CACHE := $(CACHE)

CLI := cmd/pebbledash/internal/cli
E2E := ./cmd/pebbledash/e2e
MODULE := github.com/pebbledash/pebbledash
VERSION ?= $(shell manifests/packages/version.sh)
COMMIT ?= $(shell git describe --always --dirty --exclude='*' 2>/dev/null || echo unknown)
LDFLAGS := -X $(MODULE)/$(CLI).version=$(VERSION) -X $(MODULE)/$(CLI).gitSHA=$(COMMIT)

# These flags shorten the first build. Go caches a package once for each set of flags, so run, lint and all tests use them.
#
#   -dwarf=false   omits debugging information.
#   pebblegozstd   makes Pebble use Zstandard in Go instead of C. Almost none of our data uses Zstandard.
#   -N -l          does not optimise Kubernetes and the libraries that only it needs. They are half of
#                  the build, and the requests of etcd's clients spend almost no time in them.
UNOPTIMISED := k8s.io sigs.k8s.io github.com/google/cel-go github.com/google/gnostic-models github.com/antlr4-go \
	github.com/go-openapi github.com/gogo go.uber.org/zap go.yaml.in
export DEV_GOFLAGS := $(strip $(shell go env GOFLAGS) -tags=pebblegozstd '-gcflags=all=-dwarf=false' \
	$(UNOPTIMISED:%='-gcflags=%/...=-dwarf=false -N -l'))
DEV := GOFLAGS="$$DEV_GOFLAGS"
# The linter runs go vet. The compiler and the linker are faster with fewer garbage collections.
# TESTFLAGS has further flags of go test.
TEST = $(DEV) go test -vet=off -toolexec='env GOGC=400' $(TESTFLAGS)
SUITE = $(TEST) -count=1 -v -timeout $(or $(TIMEOUT),12h)

# tool returns the path of a Go program, given as package@version. It builds the program once.
tool = $$(.ci/tool $(1))
GOLANGCI := $(call tool,github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0)

help:
	@sed -n 's/^\([a-z%-]*\):.* ## /\1|/p' Makefile | awk -F'|' '{ printf "make %-12s %s\n", $$1, $$2 }'
	@echo 'docs/testing.md lists the single suites and their variables.'

# Building and running

# announce warns of a long build, if Go's cache lacks many packages. Its arguments are variables, and arguments of go build.
define announce
	@stale=$$(CGO_ENABLED=1 $(1) go list -buildvcs=false -deps -f '{{if .Stale}}x{{end}}' $(2) | wc -l); ((stale < 200)) || \
		echo Compiling $$stale packages. A first build of about 1,400 takes 3 to 7 minutes on two cores.
endef

# compile builds bin/pebbledash. Its arguments are variables, flags of go build, and flags of the linker.
#
# With cgo Pebble keeps memtables and blocks outside Go's heap. The program is then copied, as an installation would
# do: Linux may map a file in pieces as large as the writes that made it, and 25 to 40 MiB more would be resident.
define compile
	@echo 'Building bin/pebbledash.'
	$(call announce,$(1),$(2) ./cmd/pebbledash)
	@CGO_ENABLED=1 $(1) go build -buildvcs=false $(2) -ldflags '$(LDFLAGS) $(3)' -o bin/pebbledash ./cmd/pebbledash
	@cp bin/pebbledash bin/pebbledash.$$$$ && mv -f bin/pebbledash.$$$$ bin/pebbledash
endef

run: build-dev ## a member on http://127.0.0.1:2379, with its data in ./data (ARGS=...)
	exec ./bin/pebbledash --data-dir=data --log-format=console \
		--listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379 \
		--listen-operators-urls=http://127.0.0.1:2383 --console $(ARGS)
cluster: build-dev ## three members on 127.0.0.1 (MEMBERS=5 ARGS=...)
	exec manifests/cluster.sh $(ARGS)
build: ## bin/pebbledash for production, optimised with a CPU profile
	$(call compile,GOGC=400,-trimpath -pgo=cmd/pebbledash/cpu.pgo)
# The compiler is faster if it collects garbage only when it needs to.
build-dev:
	$(call compile,$(DEV) GOGC=off GOMEMLIMIT=1GiB,,-s)
ARCHS ?= amd64,arm64
PACK = go run -C manifests/packages . -version='$(VERSION)' -ldflags='$(LDFLAGS)'
# TOOLCHAIN is the release of Go that packages are built with. The go command downloads it; "local" means the installed one.
TOOLCHAIN ?= go1.27.5
dist vulncheck build-packaged: export GOTOOLCHAIN = $(TOOLCHAIN)
build-packaged: build
dist: ## packages and images in ./dist (ARCHS=amd64,arm64)
	rm -rf dist
	$(PACK) -archs=$(ARCHS)
publish: ## push the images of ./dist, and the chart (REGISTRY=HOST/PATH ARCHS=amd64,arm64)
	go run -C manifests/packages . -version='$(VERSION)' -archs=$(ARCHS) -publish='$(REGISTRY)'
version:
	@echo '$(VERSION)'
toolchain:
	@echo '$(TOOLCHAIN)'
clean: ## remove ./bin and ./dist; the data stays
	rm -rf bin dist

# The three tiers of tests, and their steps. Many tests wait for elections, so more run at once than there are processors.
# The slowest packages are named first, or nothing would run beside them at the end.

PACKAGES := ./storage/member ./gateway ./storage/... ./gateway/... ./pkg/... ./cmd/pebbledash/app/... ./cmd/pebbledash/internal/...
# "make test" must take no longer than the first "make run". So it has only the packages that every write and watch needs.
MAIN_PACKAGES := ./storage/{mvcc,group,sequencer,revline,keyspace,evaluate,lease,raftlog} \
	./gateway{,/watchcache,/admission,/internal/service/{kvsvc,watchsvc}}
SHORT = $(TEST) -short -p 4 -parallel 4 -timeout 30m $(E2E)
test: build-dev ## etcd's API on one member and on three, and the short tests of the main packages
	$(SHORT) $(MAIN_PACKAGES)
test-short: build-dev ## the same with the short tests of all packages
	$(SHORT) $(PACKAGES)
test-pkg: build-dev ## the short tests of some packages (PKG=./storage/mvcc TESTFLAGS='-run TestX')
	$(TEST) -short $(TESTFLAGS) $(or $(PKG),$(error set PKG, as in make test-pkg PKG=./storage/mvcc))
check: ## all that must pass before a merge (as root)
	.ci/run
nightly: ## long histories, fuzzing, mutants, real nodes (as root; hours)
	.ci/run nightly $(STEPS)

# Pebble is ten times slower under the race detector. So of the packages that use it most, only the tests of concurrent
# requests run, unless RACE names packages.
CONCURRENT := Cluster(Writes|Leases|Restarts)|(MoveLeader|Snapshot|Reads)During|WriteBatch|Lagging|Stop[WT]|^Test(Compaction|Concurrent|Expiry|History$$)
CORE := ./storage/{group,peer,revline,sequencer,keyspace,lease} ./gateway{,/watchcache,/admission,/internal/{transport,grpccodec,call,service/{kvsvc,watchsvc}}}
test-race:
	$(TEST) -race -short -p 3 -timeout 2h $(or $(RACE),$(CORE))
	$(if $(RACE),,$(TEST) -race -short -run '$(CONCURRENT)' ./storage/{member,mvcc})
peers:
	benchmarks/peers/build.sh etcd-all pebbledash-last
conformance: build peers
	$(TEST) -count=1 -p 3 -timeout 30m $(E2E)/{mishaps,snapshot,mirror,faults,kubestorage,operations,backups,crash,cluster,...} ./benchmarks/...
	$(TEST) -count=1 ./$(CLI) -run 'TestStatus|TestRetire'
test-modules: manifests console
	bin=$$($(E2E)/kube/programs.sh); cd manifests/packages && PATH=$$PATH:$$bin go test -vet=off $(TESTFLAGS) -count=1
	cd gateway/internal/transport/http2 && $(TEST) -count=1
test-dist:
	cd manifests/packages && PEBBLEDASH_INSTALL=1 go test -vet=off $(TESTFLAGS) -count=1 -v -run TestInstalled
test-kube: build
	bin=$$($(E2E)/kube/programs.sh); KUBE_BIN=$$bin PATH=$$bin:$$PATH $(KUBE) -short -timeout 20m \
		-run 'TestKube/(one_member|overrides)|TestAudit|TestTenants|TestQuietCaches'
test-long: build peers
	PEBBLEDASH_ETCD=$$(benchmarks/peers/build.sh etcd) $(TEST) -count=1 -timeout 60m $(PACKAGES)
# "make -o dist test-nodes" uses the images that are in ./dist.
test-nodes: ARCHS = $(shell go env GOARCH)
test-nodes: dist
	bin=$$($(E2E)/nodes/install.sh); PEBBLEDASH_NODES=$$bin $(SUITE) $(E2E)/nodes -run '$(NODE_TESTS)'

# The source

LINTED := . manifests/test manifests/packages
lint: ## golangci-lint, actionlint and the rules of STYLE.md
	lint=$(GOLANGCI); for module in $(LINTED); do (cd $$module && go mod tidy -diff && $(DEV) $$lint run ./...); done
	$(call tool,github.com/rhysd/actionlint/cmd/actionlint@v1.7.12) .github/workflows/*.yaml
	$(TEST) -count=1 ./pkg/lint
fmt: ## format the code
	lint=$(GOLANGCI); for module in $(LINTED); do (cd $$module && $$lint fmt); done
generate: ## write the generated code anew
	go run -C gateway/internal/protogen .
	gateway/operators/generate.sh
check-generated:
	.ci/generated
# govulncheck takes the version of the standard library from the first go in PATH.
GOVULNCHECK = PATH=$$(go env GOROOT)/bin:$$PATH $(call tool,golang.org/x/vuln/cmd/govulncheck@v1.11.0) $(VULNDB:%=-db=%)
vulncheck: ## look for known vulnerabilities in the libraries
	$(GOVULNCHECK) ./cmd/pebbledash
	$(GOVULNCHECK) -C manifests/packages/etcdctl go.etcd.io/etcd/{etcdctl,etcdutl}/v3

# Single suites. Those that search for bugs use new seeds: see pkg/testing/seeds.

COUNT ?= 1
SHORT_LOGS ?= 0
KUBE = PEBBLEDASH_KUBE=1 $(SUITE) $(E2E)/kube
sequence kill outages faults conversions mirrors: export PEBBLEDASH_SEED ?= new

manifests: build
	bin=$$($(E2E)/kube/programs.sh); cd manifests/test && PATH=$$PATH:$$bin $(TEST) -count=1
console: build
	$(E2E)/console/install.sh
	$(E2E)/kube/programs.sh
	cd $(E2E)/console && $(TEST) -count=1
operations calls: build peers
	$(SUITE) $(E2E)/$@
sequence: build peers
	$(SUITE) $(E2E)/sequence -ops $(or $(OPS),10000) -seed $(or $(SEED),0)
older-etcd: build peers
	$(DEV) $(E2E)/snapshot/older.sh $(TESTFLAGS)
# The packages are built beside ./dist, which other tests need.
test-arm64: build peers
	type qemu-aarch64-static aarch64-linux-gnu-gcc || { apt-get update -q && \
		apt-get install -q -y --no-install-recommends qemu-user-static gcc-aarch64-linux-gnu libc6-dev-arm64-cross; }
	rm -rf bin/arm64
	GOTOOLCHAIN=$(TOOLCHAIN) $(PACK) -archs=amd64,arm64 -out=$(CURDIR)/bin/arm64
	$(DEV) PACKAGES=$(CURDIR)/bin/arm64 $(E2E)/arm64.sh $(TESTFLAGS)
conversions: build peers
	$(SUITE) $(E2E)/convert -run 'TestPasts|TestPowerCut' -pasts $(or $(PASTS),40) -cuts 0
envtest: build
	bin=$$($(E2E)/kube/programs.sh); cd $(E2E)/envtest && KUBEBUILDER_ASSETS=$$bin TEST_ASSET_ETCD=$(CURDIR)/bin/pebbledash $(SUITE)
kill: build
	PEBBLEDASH_KILLS=$(or $(KILLS),50) $(SUITE) $(E2E)/crash -args -rounds=$(or $(ROUNDS),8) -programs=today
outages: build
	$(SUITE) $(E2E)/crash -run TestOutages -args -rounds=$(or $(ROUNDS),100) -programs=$${PROGRAMS:-today,upgraded} \
		-members=$(or $(MEMBERS),3) -short-logs=$(SHORT_LOGS)
faults: build peers
	$(SUITE) $(E2E)/faults -count=$(COUNT) -run 'TestFaults/$(FAULTS)' -peers -duration=$(or $(DURATION),30s) \
		-short-logs=$(SHORT_LOGS) -clocks=$(or $(CLOCKS),0)
model: peers
	PEBBLEDASH_ETCD=$$(benchmarks/peers/build.sh etcd) GOGC=400 $(SUITE) ./storage/sim -factor $(or $(FACTOR),3)
simulate:
	$(SUITE) ./storage/group -run TestSimulation -clusters $(or $(CLUSTERS),1000) -first $(or $(FIRST),1) -restores=$(SHORT_LOGS) | \
		grep -v -e '^===' -e '^    --- PASS' -e digest
liveness:
	$(TEST) -count=1 -timeout 3h ./storage/member/liveness -rounds $(COUNT)
# In many processes, because a failed database keeps its memory.
damage:
	for part in TestDamageMatrix/,{bit,zeros,truncated,missing,older,EIO},{stopped,killed,running}, TestPowerCutAtEachStepOfRepair; do \
		$(SUITE) ./storage/member -parallel 4 -run $$part -all-cells; \
	done
mishaps: build peers
	$(SUITE) $(E2E)/mishaps -parallel 8 -run '$(or $(MISHAPS),TestSequences|TestContainers|TestJoins)' -sequences $(or $(SEQUENCES),200)
mirrors: build peers
	$(SUITE) $(E2E)/mirror -run TestSequences -sequences $(or $(SEQUENCES),60)
mutants:
	$(DEV) storage/group/mutants.sh
fuzz:
	fuzzers=$$(grep -Hro --include='*_test.go' '^func Fuzz\w*' $(or $(FUZZED),benchmarks cmd gateway pkg storage)); status=0; \
	while IFS=': ' read -r file _ name; do \
		$(TEST) "./$${file%/*}" -run '^$$' -fuzz "^$$name\$$" -fuzztime $(or $(FUZZTIME),30s) -fuzzminimizetime 1x || status=1; \
	done <<<"$$fuzzers"; exit $$status
kube: build peers
	$(SUITE) $(E2E)/kubestorage
	$(KUBE)
kube-storm: build
	PEBBLEDASH_KUBE_STORM=1 $(KUBE) -run TestStorm
kube-move: build peers
	PEBBLEDASH_KUBE_MOVE_MB=$(or $(MOVE_MB),8000) $(KUBE) -run TestMove
kube-convert: build peers
	bin=$$($(E2E)/kube/programs.sh); KUBE_BIN=$$bin PATH=$$bin:$$PATH PEBBLEDASH_KUBE_CONVERT_MB=$(or $(CONVERT_MB),100) \
		$(KUBE) -run TestConversion
kube-merge: build peers build-kwok
	bin=$$($(E2E)/kube/programs.sh); KUBE_BIN=$$bin PATH=$$bin:$$PATH PEBBLEDASH_KUBE_MERGE=1 $(KUBE) -run TestMovingIn
kube-promote: build peers
	bin=$$($(E2E)/kube/programs.sh); KUBE_BIN=$$bin PATH=$$bin:$$PATH PEBBLEDASH_KUBE_PROMOTE=1 $(KUBE) -run TestPromotion
kube-repair: build peers
	PEBBLEDASH_KUBE_REPAIR_MB=$(or $(REPAIR_MB),1000) $(KUBE) -run TestRepair
kube-tenants: build peers
	PEBBLEDASH_KUBE_TENANTS=1 $(KUBE) -run TestTenants
kube-undo: build
	helm=$$($(E2E)/kube/install.sh); PATH=$$PATH:$$helm PEBBLEDASH_KUBE_UNDO=1 $(KUBE) -run 'TestAccidents|TestUndoInLargeCluster'
kube-backup: build
	$(E2E)/backups/install.sh
	PEBBLEDASH_KUBE_FOLLOW=$(or $(FOLLOW),10m) $(KUBE) -run TestBackups
soak: build
	$(E2E)/backups/install.sh
	type nft || { apt-get update -q && apt-get install -q -y --no-install-recommends nftables; }
	bin=$$($(E2E)/kube/programs.sh); KUBE_BIN=$$bin PATH=$$bin:$$PATH $(KUBE) -run TestSoak \
		-soak=$(or $(DURATION),2h) -soak-calm=$(or $(CALM),3m) -soak-samples=$(CURDIR)/bin/soak.csv
	$(DEV) go run ./benchmarks/soak <bin/soak.csv >bin/soak.svg

# Benchmarks

# option passes a variable that is set as one word, even if it has blanks.
option = $(if $(strip $($2)),'-$1=$(subst ','\'',$(strip $($2)))')
KUBEMARK = exec benchmarks/kubemark/run.sh $(call option,kubelet,KUBELET) $(call option,nodes,NODES) $(call option,pods,PODS) \
	$(call option,members,MEMBERS) $(call option,store,STORE) $(call option,disk-iops,DISK_IOPS) $(call option,disk-mb,DISK_MB) \
	$(call option,scenarios,SCENARIOS) $(call option,name,NAME) $(call option,mirror,MIRROR)
try: ## Kubernetes with simulated nodes, for your kubectl (STORE= NODES= MEMBERS= MIRROR=1)
	@$(KUBEMARK) -try $(ARGS)
kubemark: ## a load test of Kubernetes on it and on etcd (KUBELET=kwok SCENARIOS=all STORE=all NODES= PODS= MEMBERS=)
	@$(KUBEMARK) $(ARGS)
ordinary: ## a cluster of 50 nodes and 1,500 pods on it, on its last release and on etcd (20 minutes; STORE= MIRROR=1)
	@$(KUBEMARK) -ordinary $(ARGS)
search: ## how many nodes and new pods a second a disk carries (STORE= MEMBERS= DISK_IOPS= DISK_MB=)
	@$(KUBEMARK) -search $(ARGS)
# These two reuse the packages that "make run" has compiled.
build-kubemark:
	$(call announce,$(DEV),./benchmarks/kubemark)
	@CGO_ENABLED=1 $(DEV) GOGC=400 go build -buildvcs=false -ldflags=-s -o bin/kubemark ./benchmarks/kubemark
build-kwok:
	@benchmarks/peers/build.sh kwok
bench: ## the main figures of docs/performance.md, beside etcd (15 minutes)
	benchmarks/run.sh all $(BENCH)
bench-grid: ## disks x values x loads beside etcd; fails if a cell is behind (BENCH=...; as root)
	exec benchmarks/run.sh grid $(BENCH)
bench-wide: ## every method, page and command beside etcd, the worst ratio first (BENCH=...)
	exec benchmarks/run.sh wide $(BENCH)
bench-%: ## one mode of benchmarks/README.md, such as bench-pods (BENCH=...)
	benchmarks/run.sh $(*:report=page) $(BENCH)
overload: build
	$(SUITE) $(E2E)/overload -limit-mib=1024 -data-mib=5000 -crowd=4s
CROWDS = PEBBLEDASH_SEED=$(or $(FIRST),1) $(SUITE) $(E2E)/crowds -run TestDraws -parallel $(or $(PARALLEL),1) -seeds '$(SEEDS)' $(ARGS)
crowds: build
	$(CROWDS) -draws $(or $(DRAWS),8)
row-crowds: build
	$(CROWDS) -draws $(or $(DRAWS),60) -rows
profile:
	benchmarks/profile.sh
