package sequence

import (
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var (
	opsFlag    = flag.Int("ops", 500, "how many requests are sent")
	seedFlag   = flag.Uint64("seed", 0, "the seed of the requests; 0 uses the default seed")
	shrinkFlag = flag.Duration("shrink", 2*time.Minute, "how long to search for a shorter sequence that shows a difference")
)

var maxRequestBytesFlag = fmt.Sprintf("--max-request-bytes=%d", requestBytes)

// programs returns the reference etcd and the program under test.
func programs(t *testing.T) (reference kind, under *server.Binary) {
	t.Helper()
	if testing.Short() {
		t.Skip("builds etcd where it is not cached")
	}
	etcd := server.Peer(t, "etcd")
	return kind{name: "etcd", members: 1, args: []string{maxRequestBytesFlag, "--unsafe-no-fsync"}, binary: etcd.Path}, server.Program(t)
}

// kinds are the systems that are compared with the reference, which is one member of etcd.
var kinds = []kind{
	{name: "one member", members: 1},
	{name: "three members", members: 3},
	{name: "three members, leaders spread", members: 3, args: []string{"--spread-leaders"}},
}

// TestSequence runs the comparison; see doc.go.
func TestSequence(t *testing.T) {
	reference, under := programs(t)
	var others []kind
	for _, k := range kinds {
		k.binary = under.Path
		if under.Target == server.Etcd {
			if len(k.args) > 0 {
				continue
			}
			k.args = []string{"--unsafe-no-fsync"}
			k.allowEtcdQuirks = true
		}
		k.args = append([]string{maxRequestBytesFlag}, k.args...)
		others = append(others, k)
	}

	seed := *seedFlag
	if seed == 0 {
		seed = seeds.First()
	}
	steps := newPlanner(seed).plan(*opsFlag)
	r := newRunner(t, append([]kind{reference}, others...))
	defer r.close()
	d, err := r.run(t.Context(), steps)
	if err == nil {
		t.Logf("seed %d: %v", seed, r.tally)
	}
	if d == nil && err == nil {
		return
	}
	t.Logf("replay: go test ./cmd/pebbledash/e2e/sequence -run TestSequence -count=1 -ops %d -seed %d", *opsFlag, seed)
	require.NoError(t, err)
	t.Error(d)
	r.close()
	if *shrinkFlag > 0 {
		var other kind
		for _, k := range others {
			if k.name == d.system {
				other = k
			}
		}
		t.Log(shrink(t, reference, other, steps[:d.step+1], *shrinkFlag))
	}
}

// tally counts requests and events, to show how much a run has exercised.
type tally struct {
	requests, errors, watches, events, fragments, progress, hashes, canceled, lost, lagWaits int
}

func (c tally) String() string {
	return fmt.Sprintf("%d requests, %d of them refused; %d watches with %d events, %d responses in fragments, "+
		"%d ended by compactions, %d by etcd alone; %d progress notifications; %d hashes; a member was behind %d times",
		c.requests, c.errors, c.watches, c.events, c.fragments, c.canceled, c.lost, c.progress, c.hashes, c.lagWaits)
}
