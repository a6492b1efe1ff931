# Every task of this project has a target here; `make help` lists them. Only Go, gcc, git and make are
# needed for build, run and test. Other programs (the linter, and the etcd and Kubernetes that tests
# use) are built and cached by version in $(CACHE), outside the checkout.

# A pipe fails with any of its commands.
SHELL := bash
.SHELLFLAGS := -o pipefail -ec

CACHE ?= $(or $(PEBBLEDASH_CACHE),$(HOME)/.cache/pebbledash)
export PEBBLEDASH_CACHE := $(CACHE)

VERSION ?= $(shell git describe --tags --match 'v*' --always --dirty 2>/dev/null || echo unknown)
COMMIT ?= $(shell git rev-parse --short HEAD 2>/dev/null || echo unknown)
APP := github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli
PROFILE := cmd/pebbledash/cpu.pgo
LDFLAGS := -X $(APP).version=$(VERSION) -X $(APP).gitSHA=$(COMMIT)

# The folders that have a go.mod.
MODULES := $(shell find . -name go.mod -not -path '*/testdata/*' -printf '%h\n' | sort)

GOLANGCI_VERSION := v2.15.0
GOLANGCI := $(CACHE)/tools/golangci-lint-$(GOLANGCI_VERSION)/golangci-lint

# The platforms of make dist.
ARCHS ?= amd64,arm64
# The tests of make test-nodes.
NODE_TESTS ?= TestKubeadm|TestChart
# Flags of benchmarks/run.sh, and the available benchmarks.
BENCH ?=
BENCH_MODES := apiserver quick full cluster compare lists leases pods bulk compaction failover mix growth fanout proxies overload snapshot backup console
# The clusters of make bench-weekly, as members x megabytes, and a regular expression for its chores.
WEEKLY ?= 3x100,3x1000,5x10,7x10
CHORES ?=
# Further arguments for the servers that `make run` and `make cluster` start.
ARGS ?=
KILLS ?= 50
# How long make kube-backup follows the cluster.
FOLLOW ?= 10m
# The size of the etcd that make kube-move moves, in MB.
MOVE_MB ?= 8000
# The number of clusters that make outages kills, and their programs (today, released, upgraded).
ROUNDS ?= 100
PROGRAMS ?= today,upgraded
# How long each fault lasts in make faults.
DURATION ?= 30s
# With SHORT_LOGS=1, in make faults and make simulate, members keep so little of their logs that
# one that was away for a moment needs a snapshot. In make kill and make kube they always do.
SHORT_LOGS ?= 0
# With CLOCKS=1 the members' clocks are apart.
CLOCKS ?= 0
# The faults to inject, by name with _ for spaces, and the number of rounds.
FAULTS ?=
COUNT ?= 1
# How many times the default number of random histories make test-long runs.
FACTOR ?= 3
# The parts of make test-long.
LONG_PARTS ?= packages conformance modules model
FUZZTIME ?= 30s
# How many requests make sequence sends, made from SEED; 0 is any.
OPS ?= 10000
SEED ?= 0
# The number of clusters that make simulate runs, and the seed of the first.
CLUSTERS ?= 1000
FIRST ?= 1
# The settings of make kubemark: hollow nodes, pods, members of the store, which store
# (pebbledash, etcd or both), and the run's name and folder in data/kubemark.
NODES ?= 100
PODS ?= 1000
MEMBERS ?= 1
STORE ?= both
NAME ?= kubemark

.DEFAULT_GOAL := build

.PHONY: help
help:
	@echo 'make build        bin/pebbledash, optimised with a profile as in the packages (6 minutes the first time)'
	@echo 'make build-dev    bin/pebbledash without the profile, for run, cluster and test (3 to 6 minutes the first time)'
	@echo 'make dist         packages and images for linux, in ./dist (ARCHS=$(ARCHS))'
	@echo 'make test-dist    install the packages in ./dist on a copy of this machine, and use them (as root)'
	@echo 'make test-nodes   the kubeadm page and the Helm chart on nodes with a real kubelet (as root; NODE_TESTS=TestShort for a short form)'
	@echo 'make run          start a member on http://127.0.0.1:2379, data in ./data (ARGS=... for more flags)'
	@echo 'make cluster      three members on 127.0.0.1, data in ./data/cluster (MEMBERS=5 ARGS=...)'
	@echo 'make test         the tests of every package, with short histories; they need nothing else'
	@echo 'make test-long    all tests, with long histories and beside etcd, as CI runs them'
	@echo 'make test-race    under the race detector, with costly assertions'
	@echo 'make lint         golangci-lint and the house rules'
	@echo 'make fmt          format the code as lint wants it'
	@echo 'make conformance  hold the server to etcd: the storage suites of kube-apiserver and our own'
	@echo 'make console      click through the pages of the console in Chromium, on a store that kube-apiserver has filled'
	@echo 'make sequence     $(OPS) random requests to etcd, to one member and to three: equal answers (OPS=... SEED=...)'
	@echo 'make manifests    read every file in manifests/ with the parser of the program that it is for'
	@echo 'make operations   run the commands of the pages in docs/operations, with real members (a minute)'
	@echo 'make older-etcd   migrations from etcd 3.5 and 3.6, and snapshots back to them (builds both the first time)'
	@echo 'make kube         a Kubernetes control plane on top of it (builds Kubernetes the first time)'
	@echo 'make kube-move    an etcd of MOVE_MB (8000) below kube-apiserver, moved over with two interruptions, and back'
	@echo 'make kube-storm   200,000 events that end together, and 5,000 pods created and deleted at once, below kube-apiserver (a quarter of an hour)'
	@echo 'make kube-tenants 102 control planes beside one that fills its quota and storms, on Pebbledash and on etcd'
	@echo 'make kube-undo    ten accidents undone in a cluster with applications, and ten changes among 100,000 objects (needs helm or micromamba)'
	@echo 'make kube-backup  a cluster followed into a bucket for $(FOLLOW) with faults, 20 moments restored, and all members lost (FOLLOW=...)'
	@echo 'make kubemark     $(NODES) hollow nodes, $(PODS) pods and clients that load them, beside etcd'
	@echo '                  (NODES=... PODS=... MEMBERS=1|3 STORE=pebbledash|etcd|both NAME=... ARGS=...; as root)'
	@echo 'make kill         kill -9 under load, also amid compactions, snapshots, backups and stops, $(KILLS) times (KILLS=...);'
	@echo '                  and of all members of a cluster that grows and shrinks, a third as often'
	@echo 'make outages      clusters that grow, lose all members at once and start again in any order, $(ROUNDS) times (ROUNDS=... PROGRAMS=$(PROGRAMS))'
	@echo 'make faults       clusters whose network and disks fail, also amid restores, changes of members and the like, beside etcd;'
	@echo '                  $(DURATION) a fault, COUNT times (DURATION=... COUNT=... FAULTS=in_a_restore SHORT_LOGS=1 CLOCKS=1; as root)'
	@echo 'make calls        the functions that one put enters, in their order (docs/architecture.md)'
	@echo 'make simulate     $(CLUSTERS) simulated clusters through 20 schedules of faults each (CLUSTERS=... FIRST=...)'
	@echo 'make damage       every kind of damage to every kind of file, and a power cut at each step of a repair'
	@echo 'make kube-repair  three members with REPAIR_MB (1000) below kube-apiserver, each damaged and then wiped'
	@echo 'make liveness     simulated clusters with every graph of links, and slow disks, COUNT times (3 minutes)'
	@echo 'make mutants      bugs planted in a copy, which the simulation must find'
	@echo 'make bench        every benchmark beside etcd, kept in benchmarks/results, and which figures are reached (some 90 minutes)'
	@echo 'make bench-quick  a short benchmark beside etcd (some 4 minutes; BENCH=... for its flags, as for those below)'
	@echo 'make bench-MODE   one of them, not kept: $(BENCH_MODES)'
	@echo 'make bench-weekly rolling update, drain, power cut, ... of the StatefulSet, beside etcd (20 minutes; WEEKLY=$(WEEKLY) CHORES=...; as root)'
	@echo 'make bench-storms node leases while events overload processors, disk or links, beside etcd (5 minutes; as root)'
	@echo 'make bench-goals  which figures are reached, by the results that were kept last'
	@echo 'make bench-report draw all results that were kept: benchmarks/results/index.html'
	@echo 'make profile      the CPU profile by which the compiler optimises bin/pebbledash (3 minutes, and all is compiled anew)'
	@echo 'make fuzz         each fuzz test for $(FUZZTIME) (FUZZTIME=...)'
	@echo 'make clean        remove bin and dist; data stays'

# compile builds bin/pebbledash. Its arguments are flags of go build, the minutes that it takes, and variables.
#
# With cgo Pebble keeps memtables and blocks outside Go's heap. Without it they double the size to
# which the collector lets the heap grow.
#
# The program is then copied, as an installation would do. Linux may map a file in pieces as large as
# the writes that made it, and the linker's writes are large: 25 to 40 MiB more would be resident.
define compile
	@echo 'Building bin/pebbledash. The first build downloads and compiles about 1,300 packages, which takes'
	@echo '$(2) minutes on two cores. Later builds compile only what has changed.'
	CGO_ENABLED=1 $(3) go build -buildvcs=false $(1) -ldflags '$(LDFLAGS)' -o bin/pebbledash ./cmd/pebbledash
	@cp bin/pebbledash bin/pebbledash.$$$$ && mv -f bin/pebbledash.$$$$ bin/pebbledash
endef

# The program as it is released and measured. With PROFILE the compiler saves a tenth of a request's CPU.
.PHONY: build
build:
	$(call compile,-trimpath -pgo=$(PROFILE),6)

# These flags shorten the first build. Go caches a package once for each set of flags, so run, cluster
# and test all use them.
#
#   -dwarf=false   omits debugging information.
#   pebblegozstd   makes Pebble use Zstandard in Go instead of C. Almost none of our data uses Zstandard.
#   -N -l          does not optimise Kubernetes and the libraries that only it needs. They are half of
#                  the build, and the requests of etcd's clients spend almost no time in them.
UNOPTIMISED := k8s.io sigs.k8s.io github.com/google/cel-go github.com/google/gnostic-models github.com/antlr4-go \
	github.com/go-openapi github.com/gogo go.uber.org/zap go.yaml.in
DEV_GOFLAGS := $(strip $(shell go env GOFLAGS) -tags=pebblegozstd '-gcflags=all=-dwarf=false' \
	$(UNOPTIMISED:%='-gcflags=%/...=-dwarf=false -N -l'))

# The compiler is faster if it collects garbage only when it needs to.
.PHONY: build-dev
build-dev: export GOFLAGS := $(DEV_GOFLAGS)
build-dev: LDFLAGS += -s
build-dev:
	$(call compile,,3 to 6,GOGC=off GOMEMLIMIT=1GiB)

# See docs/install.md.
.PHONY: dist
dist:
	rm -rf dist
	go run -C manifests/packages . -version='$(VERSION)' -ldflags='$(LDFLAGS)' -archs=$(ARCHS)

.PHONY: test-dist
test-dist:
	PEBBLEDASH_INSTALL=1 go test -C manifests/packages -count=1 -v

# "make -o dist test-nodes" uses the images that are in ./dist.
.PHONY: test-nodes
test-nodes: ARCHS = $(shell go env GOARCH)
test-nodes: dist
	programs=$$(cmd/pebbledash/e2e/nodes/install.sh); PEBBLEDASH_NODES=$$programs \
		go test -vet=off ./cmd/pebbledash/e2e/nodes -count=1 -v -timeout 90m -run '$(NODE_TESTS)'

.PHONY: run
run: build-dev
	exec ./bin/pebbledash --data-dir=data --log-format=console \
		--listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379 \
		--cors=http://127.0.0.1:2379 --host-whitelist=localhost,127.0.0.1 \
		--listen-operators-urls=http://127.0.0.1:2383 --console $(ARGS)

.PHONY: cluster
cluster: build-dev
	exec manifests/cluster.sh $(ARGS)

# test and test-long run the tests of all modules. Tests that need a server run bin/pebbledash as it
# is, so both build it first.
#
# -short runs few random histories, and skips tests that need an etcd or many members. Many packages
# wait for servers and elections, so more run at once than there are processors. go vet would read
# all dependencies once more; make lint runs it. With LONG=1 this is test-long.
.PHONY: test
ifdef LONG
test: test-long
else
test: export GOFLAGS := $(DEV_GOFLAGS)
test: build-dev
	go test -vet=off -short -p 4 -parallel 4 -timeout 5m ./...
	$(call in-other-modules,go test -vet=off -count=1 -short -timeout 5m ./...)
endif

# In parts, so that make --keep-going runs them all, whatever fails. The packages that take longest are
# named first, or nothing would run beside them at the end.
.PHONY: test-long test-long-packages test-long-conformance test-long-modules test-long-model
test-long: $(LONG_PARTS:%=test-long-%)

# Without storage/sim, which test-long-model runs.
test-long-packages: build
	benchmarks/peers/build.sh etcd-all released-all
	PEBBLEDASH_ETCD=$$(benchmarks/peers/build.sh etcd) go test -vet=off -timeout 20m ./storage/member $$(go list ./... | grep -v -e /cmd/pebbledash/e2e -e /storage/sim$$)

# The conformance packages that take longest.
SLOWEST := snapshot faults calls operations backups outage cluster

# These tests often wait for servers, so more packages run at once than there are processors.
test-long-conformance: build
	benchmarks/peers/build.sh etcd-all released-all
	go test -vet=off -p 3 -timeout 30m $(SLOWEST:%=./cmd/pebbledash/e2e/%) ./cmd/pebbledash/e2e/...

test-long-modules: build
	$(call in-other-modules,go test -count=1 -timeout 20m ./...)

# The counts of the model and the crash tests are worth a look. Each history makes much garbage
# and keeps little: collected less often, they take 30% less time. Keep the "=== RUN" lines:
# .ci/run needs them to find the output of a failed test.
test-long-model:
	PEBBLEDASH_ETCD=$$(benchmarks/peers/build.sh etcd) GOGC=400 go test -vet=off -timeout 20m -count=1 -v ./storage/sim -factor $(FACTOR) | grep -v -e '^    --- PASS'

# in-other-modules runs a command in the folder of each nested module that has tests. Their tests need
# -count=1: Go's test cache ignores files outside a module, such as bin/pebbledash and the manifests.
define in-other-modules
	@failed=0; for module in $(filter-out .,$(MODULES)); do \
		[[ -z $$(find $$module -name '*_test.go' -print -quit) ]] || (cd $$module && $(1)) || failed=1; \
	done; exit $$failed
endef

.PHONY: test-race
test-race: build
	go test -race -timeout 20m ./...

# The nested modules that are linted by themselves.
LINTED := manifests/test manifests/packages

.PHONY: lint
lint: $(GOLANGCI)
	go mod tidy -diff
	$(GOLANGCI) run ./...
	for module in $(LINTED); do \
		(cd $$module && go mod tidy -diff && $(GOLANGCI) run --config $(CURDIR)/.golangci.yml ./...) || exit 1; \
	done
	go test -count=1 ./pkg/lint

.PHONY: fmt
fmt: $(GOLANGCI)
	$(GOLANGCI) fmt
	@# Another module is the local one there.
	for module in $(LINTED); do (cd $$module && $(GOLANGCI) fmt --config $(CURDIR)/.golangci.yml) || exit 1; done

# Two to five minutes, once.
$(GOLANGCI):
	GOBIN=$(@D) CGO_ENABLED=0 nice go install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(GOLANGCI_VERSION)

# These targets search for bugs, so unlike CI they use new seeds. See pkg/testing/seeds.
sequence kill outages faults: export PEBBLEDASH_SEED ?= new

.PHONY: conformance
conformance: build
	benchmarks/peers/build.sh etcd-all released-all
	go test -timeout 30m ./cmd/pebbledash/e2e/... -count=1
	go test -C gateway/internal/transport/http2 -count=1

.PHONY: console
console: build
	cmd/pebbledash/e2e/console/install.sh
	go test -C cmd/pebbledash/e2e/console -count=1

.PHONY: sequence
sequence: build
	benchmarks/peers/build.sh etcd
	go test ./cmd/pebbledash/e2e/sequence -count=1 -v -timeout 60m -ops $(OPS) -seed $(SEED)

.PHONY: manifests
manifests: build
	go test -C manifests/test -count=1

.PHONY: operations
operations: build
	benchmarks/peers/build.sh etcd-all
	go test ./cmd/pebbledash/e2e/operations -count=1 -v -timeout 20m

.PHONY: kube
kube: build
	benchmarks/peers/build.sh etcd-all kube-all
	cmd/pebbledash/e2e/kube138.sh
	PEBBLEDASH_KUBE=1 go test ./cmd/pebbledash/e2e/kube -count=1 -v -timeout 30m

.PHONY: kube-storm
kube-storm: build
	benchmarks/peers/build.sh etcd-all kube-all
	PEBBLEDASH_KUBE=1 PEBBLEDASH_KUBE_STORM=1 go test ./cmd/pebbledash/e2e/kube -count=1 -v -timeout 90m -run TestStorm

.PHONY: kube-move
kube-move: build
	benchmarks/peers/build.sh etcd-all kube-all
	PEBBLEDASH_KUBE=1 PEBBLEDASH_KUBE_MOVE_MB=$(MOVE_MB) go test ./cmd/pebbledash/e2e/kube -count=1 -v -timeout 120m -run TestMove

.PHONY: older-etcd
older-etcd: build
	benchmarks/peers/build.sh etcd-all
	cmd/pebbledash/e2e/snapshot/older.sh

.PHONY: kube-undo
kube-undo: build
	helm=$$(cmd/pebbledash/e2e/kube/install.sh); PATH=$$PATH:$$helm PEBBLEDASH_KUBE=1 PEBBLEDASH_KUBE_UNDO=1 \
		go test ./cmd/pebbledash/e2e/kube -count=1 -v -timeout 60m -run 'TestAccidents|TestUndoInLargeCluster'

.PHONY: kube-tenants
kube-tenants: build
	benchmarks/peers/build.sh etcd-all kube-all
	PEBBLEDASH_KUBE=1 PEBBLEDASH_KUBE_TENANTS=1 go test ./cmd/pebbledash/e2e/kube -count=1 -v -run TestTenants

.PHONY: kube-backup
kube-backup: build
	cmd/pebbledash/e2e/backups/install.sh
	PEBBLEDASH_KUBE=1 PEBBLEDASH_KUBE_FOLLOW=$(FOLLOW) go test ./cmd/pebbledash/e2e/kube -count=1 -v -timeout 60m -run TestBackups

.PHONY: kubemark
kubemark:
	benchmarks/kubemark/run.sh -nodes=$(NODES) -pods=$(PODS) -members=$(MEMBERS) -store=$(STORE) -name=$(NAME) $(ARGS)

.PHONY: kill
kill: build
	PEBBLEDASH_KILLS=$(KILLS) go test ./cmd/pebbledash/e2e/crash -count=1 -v -timeout 60m

.PHONY: outages
outages: build
	go test ./cmd/pebbledash/e2e/outage -count=1 -v -timeout 12h -args -rounds=$(ROUNDS) -programs=$(PROGRAMS)

.PHONY: faults
faults: build
	benchmarks/peers/build.sh etcd
	go test -C cmd/pebbledash/e2e/faults -count=$(COUNT) -v -timeout 12h -run 'TestFaults/$(FAULTS)' -peers -duration=$(DURATION) -short-logs=$(SHORT_LOGS) -clocks=$(CLOCKS)

.PHONY: calls
calls:
	go test ./cmd/pebbledash/e2e/calls -count=1 -v

.PHONY: simulate
simulate:
	go test -timeout 3h ./storage/group -run TestSimulation -count=1 -v -clusters $(CLUSTERS) -first $(FIRST) -restores=$(SHORT_LOGS) | grep -v -e '^===' -e '^    --- PASS' -e digest

# In many processes, because a failed database keeps its memory.
.PHONY: damage
damage:
	for part in TestDamageMatrix/,{bit,zeros,truncated,missing,older,EIO},{stopped,killed,running}, TestPowerCutAtEachStepOfRepair; do \
		go test ./storage/member -count=1 -v -parallel 4 -run $$part -all-cells || exit; \
	done

.PHONY: kube-repair
kube-repair: build
	benchmarks/peers/build.sh etcd-all kube-all
	PEBBLEDASH_KUBE=1 PEBBLEDASH_KUBE_REPAIR_MB=$(or $(REPAIR_MB),1000) go test ./cmd/pebbledash/e2e/kube -count=1 -v -timeout 60m -run TestRepair

.PHONY: liveness
liveness:
	go test -timeout 3h ./storage/member/liveness -count=1 -rounds $(COUNT)

.PHONY: mutants
mutants:
	storage/group/mutants.sh

.PHONY: bench
bench: build
	benchmarks/run.sh all $(BENCH)

.PHONY: bench-weekly
bench-weekly: build
	benchmarks/peers/build.sh etcd
	go test -C cmd/pebbledash/e2e/faults -count=1 -v -timeout 2h -run TestRoutineMaintenance -peers -weekly=$(WEEKLY) -chores='$(CHORES)'

.PHONY: bench-storms
bench-storms: build
	benchmarks/peers/build.sh etcd
	go test -C cmd/pebbledash/e2e/faults -count=1 -v -timeout 1h -run TestStorms -peers -storm=12s

.PHONY: bench-goals
bench-goals:
	benchmarks/run.sh goals

.PHONY: bench-report
bench-report:
	benchmarks/run.sh page

.PHONY: $(BENCH_MODES:%=bench-%)
$(BENCH_MODES:%=bench-%): bench-%: build
	benchmarks/run.sh $* $(BENCH)

.PHONY: profile
profile:
	benchmarks/profile.sh

.PHONY: fuzz
fuzz:
	@set -e; \
	grep -rl --include='*_test.go' '^func Fuzz' cmd gateway pkg storage | while read -r file; do \
		for name in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' "$$file"); do \
			echo "$$file $$name"; \
			go test "./$$(dirname "$$file")" -run '^$$' -fuzz "^$$name\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 1x; \
		done; \
	done

.PHONY: clean
clean:
	rm -rf bin dist
