package rows

import (
	"context"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"sync"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/gateway/electionpb"
)

// The prefixes of the keys that rows read.
const (
	events = "/registry/events/"
	pods   = "/registry/pods/"
	things = "/registry/example.com/things/"
	// queue has ten keys. In a store with a past, many deleted ones come before them.
	queue = "/queue/"
	// drained has no keys, but as many deleted ones.
	drained = "/drained/"
	// busyKey has many versions in a store with a past.
	busyKey = "/registry/configmaps/busy/settings"
	// heldElection has a leader.
	heldElection = "/elections/held"
	// written is for the keys that rows write.
	written = "/registry/configmaps/written/"
)

const (
	// eventsLease is that of all events, as kube-apiserver shares one.
	eventsLease = 1
	// bareLease has only the key of heldElection.
	bareLease = 2
	// firstPastLease and firstCallLease begin the IDs of the past's leases, and of those that calls grant.
	firstPastLease = 100
	firstCallLease = 1 << 20
	leaseSeconds   = 1 << 20

	password = "correct horse"
	// appUser has appRole, which may use the keys below written.
	appUser = "app"
	appRole = "app"
)

// These are the contents of a store of scale 1.
const (
	numEvents = 10_000
	numPods   = 500
	// numThings objects have 1 MB of JSON.
	numThings = 2
	// namespaceKeys is the number of events or pods in a namespace.
	namespaceKeys = 100
)

// A Store describes the contents of a store.
type Store struct {
	// Scale multiplies the objects: 10,000 events, 500 pods, and two custom resources of 1 MB.
	Scale int
	// Past is the number of deleted keys under each of two prefixes. The past also has a quarter as many leases and versions
	// of one key, and a user for every twenty deleted keys.
	Past int
	// Revision is set by Fill. It follows the objects' creation, and precedes the update of one pod and one custom resource.
	Revision int64
}

// Growth returns how many times as many versions the store has as one of scale 1 without a past.
func (s Store) Growth() float64 {
	// Each deleted key has two versions.
	return float64(s.Scale) + float64(2*2*s.Past+s.Past/4)/(numEvents+numPods)
}

func eventKey(i int64) []byte {
	return fmt.Appendf(nil, "%sns-%04d/event-%06d", events, i/namespaceKeys, i)
}

func podKey(i int64) []byte   { return fmt.Appendf(nil, "%sns-%04d/pod-%06d", pods, i/namespaceKeys, i) }
func thingKey(i int64) []byte { return fmt.Appendf(nil, "%sdefault/thing-%d", things, i) }

func endOf(prefix string) []byte { return []byte(clientv3.GetPrefixRangeEnd(prefix)) }

var (
	podValues   = sync.OnceValue(func() *corpus.Population { return mustLoad(corpus.Pods) })
	eventValues = sync.OnceValue(func() *corpus.Population { return mustLoad(corpus.Events) })
	noise       = sync.OnceValue(func() []byte {
		all := make([]byte, 16<<20)
		_, _ = rand.NewChaCha8([32]byte{}).Read(all) // It never fails.
		return all
	})
)

func mustLoad(prefix string) *corpus.Population {
	p, err := corpus.LoadPopulation(prefix)
	if err != nil {
		panic(err) // The corpus is a part of the program.
	}
	return p
}

// randomValue returns bytes that do not compress, without a copy.
func randomValue(n int64, bytes int) []byte {
	at := int(n*1_000_003) % (len(noise()) - bytes)
	return noise()[at : at+bytes]
}

// thingValue returns a custom resource of 1 MB, with many small fields.
func thingValue(i int64, version int) []byte {
	value := fmt.Appendf(nil, `{"apiVersion":"example.com/v1","kind":"Thing","metadata":{"name":"thing-%d","namespace":"default"},`, i)
	value = fmt.Appendf(value, `"spec":{"version":%d,"items":[{}`, version)
	for item := 0; len(value) < 1e6; item++ {
		value = fmt.Appendf(value, `,{"name":"item-%d","port":%d,"tags":["a","b"]}`, item, item)
	}
	return append(value, "]}}"...)
}

// Fill writes the contents of a store to an empty cluster, and sets its Revision.
func Fill(ctx context.Context, conn *grpc.ClientConn, store *Store) error {
	s := &Session{Target: Target{Conn: conn, Store: *store}}
	scale := int64(store.Scale)
	err := inOrder(
		invoke(pb.Lease_LeaseGrant_FullMethodName, always(&pb.LeaseGrantRequest{ID: eventsLease, TTL: leaseSeconds})),
		invoke(pb.Lease_LeaseGrant_FullMethodName, always(&pb.LeaseGrantRequest{ID: bareLease, TTL: leaseSeconds})),
		invoke(electionpb.Election_Campaign_FullMethodName, always(&electionpb.CampaignRequest{Name: []byte(heldElection), Lease: bareLease})),
		putMany(numEvents*scale, 100, func(_, i int64) *pb.PutRequest {
			return &pb.PutRequest{Key: eventKey(i), Value: eventValues().Value(int(i), 0), Lease: eventsLease}
		}),
		putMany(numPods*scale, 50, func(_, i int64) *pb.PutRequest {
			return &pb.PutRequest{Key: podKey(i), Value: podValues().Value(int(i), 0)}
		}),
		putMany(numThings*scale, 1, func(_, i int64) *pb.PutRequest { return &pb.PutRequest{Key: thingKey(i), Value: thingValue(i, 0)} }),
		putMany(10, 1, func(_, i int64) *pb.PutRequest { return &pb.PutRequest{Key: fmt.Appendf(nil, "%slive-%d", queue, i)} }),
		addUsers,
	)(ctx, s, 0)
	if err != nil {
		return err
	}
	if err := noteRevision(ctx, s); err != nil {
		return err
	}
	store.Revision = s.revision
	return inOrder(
		putMany(1, 1, func(_, _ int64) *pb.PutRequest { return &pb.PutRequest{Key: podKey(0), Value: podValues().Value(0, 1)} }),
		putMany(1, 1, func(_, _ int64) *pb.PutRequest { return &pb.PutRequest{Key: thingKey(0), Value: thingValue(0, 1)} }),
		addPast,
	)(ctx, s, 0)
}

func addUsers(ctx context.Context, s *Session, n int64) error {
	// Rows log in as root only to prepare their calls, so its password is cheap to check.
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		return err
	}
	grant := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(written), RangeEnd: endOf(written)}
	return inOrder(
		invoke(pb.Auth_UserAdd_FullMethodName, always(&pb.AuthUserAddRequest{Name: "root"})),
		invoke(pb.Auth_UserChangePassword_FullMethodName, always(&pb.AuthUserChangePasswordRequest{
			Name: "root", HashedPassword: base64.StdEncoding.EncodeToString(hash),
		})),
		invoke(pb.Auth_UserAdd_FullMethodName, always(&pb.AuthUserAddRequest{Name: appUser, Password: password})),
		invoke(pb.Auth_RoleAdd_FullMethodName, always(&pb.AuthRoleAddRequest{Name: "root"})),
		invoke(pb.Auth_RoleAdd_FullMethodName, always(&pb.AuthRoleAddRequest{Name: appRole})),
		invoke(pb.Auth_RoleGrantPermission_FullMethodName, always(&pb.AuthRoleGrantPermissionRequest{Name: appRole, Perm: grant})),
		invoke(pb.Auth_UserGrantRole_FullMethodName, always(&pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})),
		invoke(pb.Auth_UserGrantRole_FullMethodName, always(&pb.AuthUserGrantRoleRequest{User: appUser, Role: appRole})),
	)(ctx, s, n)
}

func addPast(ctx context.Context, s *Session, n int64) error {
	past := int64(s.Store.Past)
	steps := []step{
		putMany(1+past/4, 1, func(_, i int64) *pb.PutRequest {
			const value = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"settings","namespace":"busy"},"data":{"n":"%d"}}`
			return &pb.PutRequest{Key: []byte(busyKey), Value: fmt.Appendf(nil, value, i)}
		}),
		repeat(past/4, 16, func(ctx context.Context, s *Session, i int64) error {
			return s.invoke(ctx, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: firstPastLease + i, TTL: leaseSeconds})
		}),
		repeat(past/20, 1, func(ctx context.Context, s *Session, i int64) error {
			return s.invoke(ctx, pb.Auth_UserAdd_FullMethodName, passwordless(fmt.Sprint("past-", i)))
		}),
	}
	for _, prefix := range []string{queue + "done-", drained} {
		key := func(i int64) []byte { return fmt.Appendf(nil, "%s%08d", prefix, i) }
		steps = append(steps,
			putMany(past, 100, func(_, i int64) *pb.PutRequest { return &pb.PutRequest{Key: key(i), Value: randomValue(i, 100)} }),
			repeat(past/100, 16, func(ctx context.Context, s *Session, i int64) error {
				return s.invoke(ctx, pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeRequest{Key: key(100 * i), RangeEnd: key(100 * (i + 1))})
			}))
	}
	return inOrder(steps...)(ctx, s, n)
}

// repeat returns a step that runs another for the numbers below count, by some concurrent clients.
func repeat(count int64, clients int, each step) step {
	return func(ctx context.Context, s *Session, _ int64) error {
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(clients)
		for i := range count {
			group.Go(func() error { return each(ctx, s, i) })
		}
		return group.Wait()
	}
}

// putMany returns a step that makes count puts, in transactions of the given size. put gets the numbers of the call and of
// the put.
func putMany(count, size int64, put func(n, i int64) *pb.PutRequest) step {
	return func(ctx context.Context, s *Session, n int64) error {
		return repeat((count+size-1)/size, 8, func(ctx context.Context, s *Session, batch int64) error {
			txn := &pb.TxnRequest{}
			for i := batch * size; i < min((batch+1)*size, count); i++ {
				txn.Success = append(txn.Success, putOp(put(n, i)))
			}
			return s.invoke(ctx, pb.KV_Txn_FullMethodName, txn)
		})(ctx, s, n)
	}
}

// noteRevision sets the session's revision to the store's.
func noteRevision(ctx context.Context, s *Session) error {
	answer, err := pb.NewKVClient(s.Conn).Range(ctx, &pb.RangeRequest{Key: []byte("/")})
	s.revision = answer.GetHeader().GetRevision()
	return err
}
