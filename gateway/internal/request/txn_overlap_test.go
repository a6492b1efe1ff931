package request

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

func TestCheckOverlaps(t *testing.T) {
	filler := make(kvreq.Ops, 0, smallTxn)
	for i := range smallTxn {
		filler = append(filler, kvreq.Put(fmt.Sprint("0filler", i)))
	}
	for _, c := range []struct {
		name string
		list kvreq.Ops
		ok   bool
	}{
		{"nothing", nil, true},
		{"two keys", kvreq.Ops{kvreq.Put("a"), kvreq.Put("b")}, true},
		{"a key twice", kvreq.Ops{kvreq.Put("a"), kvreq.Put("a")}, false},
		{"put, delete", kvreq.Ops{kvreq.Put("a"), kvreq.Del("a", "")}, false},
		{"delete, put", kvreq.Ops{kvreq.Del("a", ""), kvreq.Put("a")}, false},
		{"put, delete of a range", kvreq.Ops{kvreq.Put("b"), kvreq.Del("a", "c")}, false},
		{"put at a range's start", kvreq.Ops{kvreq.Put("a"), kvreq.Del("a", "c")}, false},
		{"put at a range's end", kvreq.Ops{kvreq.Put("c"), kvreq.Del("a", "c")}, true},
		{"put before a range", kvreq.Ops{kvreq.Put("A"), kvreq.Del("a", "c")}, true},
		{"put just after a key", kvreq.Ops{kvreq.Put("a\x00"), kvreq.Del("a", "")}, true},
		{"an end before the start", kvreq.Ops{kvreq.Put("b"), kvreq.Del("c", "a")}, true},
		{"open end: the put that crashes etcd", kvreq.Ops{kvreq.Del("a", "\x00"), kvreq.Put("k")}, false},
		{"no end, put before", kvreq.Ops{kvreq.Del("b", "\x00"), kvreq.Put("a")}, true},
		{"everything", kvreq.Ops{kvreq.Del("\x00", "\x00"), kvreq.Put("a")}, false},
		{"deletes overlap", kvreq.Ops{kvreq.Del("a", ""), kvreq.Del("a", "z"), kvreq.Del("a", "\x00")}, true},
		{"ranges overlap", kvreq.Ops{kvreq.Range("a", "z"), kvreq.Put("b"), kvreq.Range("a", "z")}, true},

		{"nested put", kvreq.Ops{kvreq.Put("a"), kvreq.Txn(kvreq.Ops{kvreq.Put("a")}, nil)}, false},
		{"nested put in else", kvreq.Ops{kvreq.Put("a"), kvreq.Txn(nil, kvreq.Ops{kvreq.Put("a")})}, false},
		{"nested delete", kvreq.Ops{kvreq.Put("b"), kvreq.Txn(nil, kvreq.Ops{kvreq.Del("a", "c")})}, false},
		{"delete around nested put", kvreq.Ops{kvreq.Del("a", "c"), kvreq.Txn(nil, kvreq.Ops{kvreq.Put("b")})}, false},
		{"then or else put", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("a")}, kvreq.Ops{kvreq.Put("a")})}, true},
		{"then put, else delete", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("a")}, kvreq.Ops{kvreq.Del("a", "")})}, true},
		{"then delete, else put", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Del("a", "")}, kvreq.Ops{kvreq.Put("a")})}, true},
		{"then or else, and another", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("a")}, kvreq.Ops{kvreq.Put("a")}), kvreq.Put("a")}, false},
		{"two nested puts", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("a")}, nil), kvreq.Txn(nil, kvreq.Ops{kvreq.Put("a")})}, false},
		{"nested delete, nested put", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Del("a", "")}, nil), kvreq.Txn(kvreq.Ops{kvreq.Put("a")}, nil)}, false},
		{"nested put, nested delete, which etcd lets pass", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("a")}, nil), kvreq.Txn(kvreq.Ops{kvreq.Del("a", "")}, nil)}, false},
		{"own branch and a farther delete", kvreq.Ops{
			kvreq.Txn(kvreq.Ops{kvreq.Put("m")}, kvreq.Ops{kvreq.Del("a", "z")}), kvreq.Del("a", "c"), kvreq.Txn(nil, kvreq.Ops{kvreq.Del("b", "n")}),
		}, false},
		{"own branch only", kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("m")}, kvreq.Ops{kvreq.Del("a", "z")}), kvreq.Del("a", "c")}, true},
	} {
		want := rpctypes.ErrGRPCDuplicateKey
		if c.ok {
			want = nil
		}
		require.Equal(t, want, checkOverlaps(c.list), c.name)
		// Pad the list, so that the check uses changes.add instead of checkSmall.
		require.Equal(t, want, checkOverlaps(append(filler[:len(filler):len(filler)], c.list...)), c.name)
	}
}

// A change is one put or delete, with the path of branches that leads to it.
type change struct {
	key, end []byte // Only a delete has an end.
	isPut    bool
	path     []step
}

// A step is one branch of a nested transaction.
type step struct {
	txn    *pb.TxnRequest
	branch int
}

func allChanges(list kvreq.Ops, path []step) (all []change) {
	for _, op := range list {
		switch u := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			all = append(all, change{key: u.RequestPut.Key, isPut: true, path: path})
		case *pb.RequestOp_RequestDeleteRange:
			all = append(all, change{key: u.RequestDeleteRange.Key, end: u.RequestDeleteRange.RangeEnd, path: path})
		case *pb.RequestOp_RequestTxn:
			for i, branch := range []kvreq.Ops{u.RequestTxn.Success, u.RequestTxn.Failure} {
				inner := append(path[:len(path):len(path)], step{u.RequestTxn, i})
				all = append(all, allChanges(branch, inner)...)
			}
		}
	}
	return all
}

// collide reports whether a and b can both run in one execution of the transaction, and change the same key.
func collide(a, b change) bool {
	for i := range min(len(a.path), len(b.path)) {
		if a.path[i].txn != b.path[i].txn {
			break
		}
		if a.path[i].branch != b.path[i].branch {
			return false
		}
	}
	switch {
	case a.isPut && b.isPut:
		return bytes.Equal(a.key, b.key)
	case a.isPut:
		return covers(b, a.key)
	case b.isPut:
		return covers(a, b.key)
	default:
		return false
	}
}

func covers(del change, key []byte) bool {
	switch {
	case len(del.end) == 0:
		return bytes.Equal(del.key, key)
	case string(del.end) == "\x00":
		return bytes.Compare(del.key, key) <= 0
	default:
		return bytes.Compare(del.key, key) <= 0 && bytes.Compare(key, del.end) < 0
	}
}

// overlapsByDefinition compares all pairs of changes.
func overlapsByDefinition(list kvreq.Ops) bool {
	all := allChanges(list, nil)
	for i := range all {
		for j := range i {
			if collide(all[i], all[j]) {
				return true
			}
		}
	}
	return false
}

// TestCheckOverlapsAgainstDefinition compares checkOverlaps with overlapsByDefinition on random lists of
// operations. Each list changes only a few of the possible keys, so lists with and without overlaps are both
// common.
func TestCheckOverlapsAgainstDefinition(t *testing.T) {
	seed := seeds.First()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 1))
	key := func() string { return string(rune('a' + rnd.IntN(20))) }
	var list func(depth int) kvreq.Ops
	list = func(depth int) (l kvreq.Ops) {
		for range rnd.IntN(4) {
			switch n := rnd.IntN(10); {
			case n < 4:
				l = append(l, kvreq.Put(key()))
			case n < 6:
				l = append(l, kvreq.Del(key(), ""))
			case n == 6:
				l = append(l, kvreq.Del(key(), key()))
			case n == 7 && rnd.IntN(3) == 0:
				l = append(l, kvreq.Del(key(), "\x00"))
			case depth > 0:
				l = append(l, kvreq.Txn(list(depth-1), list(depth-1)))
			}
		}
		return l
	}
	refused := 0
	const rounds = 20_000
	for range rounds {
		l := list(3)
		want := overlapsByDefinition(l)
		if got := checkOverlaps(l) != nil; got != want {
			t.Fatalf("refused: %t, want %t: %v", got, want, (&pb.TxnRequest{Success: l}).String())
		}
		if want {
			refused++
		}
	}
	require.Greater(t, refused, rounds/20)
	require.Less(t, refused, rounds*19/20)
}

func BenchmarkCheckTxnKubernetes(b *testing.B) {
	txn := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: []byte("/registry/pods/ns/name")}},
		Success: kvreq.Ops{kvreq.Put("/registry/pods/ns/name")},
		Failure: kvreq.Ops{kvreq.Range("/registry/pods/ns/name", "")},
	}
	b.ReportAllocs()
	for b.Loop() {
		if err := CheckTxn(txn, 128); err != nil {
			b.Fatal(err)
		}
		ToTxn(txn)
	}
}
