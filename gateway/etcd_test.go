package gateway

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// The -record flag rewrites testdata/etcd-3.7.txt with the answers of a real etcd. Point it at an empty etcd 3.7.5
// with default flags:
//
//	go test ./gateway -run TestAnswersLikeEtcd -args -record=127.0.0.1:2379
var record = flag.String("record", "", "endpoint of a fresh etcd whose answers to record")

// TestAnswersLikeEtcd sends the recorded requests to a member, and requires exactly etcd's answers. Deliberate
// differences are tested next to the code that causes them.
func TestAnswersLikeEtcd(t *testing.T) {
	golden := filepath.Join("testdata", "etcd-3.7.txt")
	if *record != "" {
		require.NoError(t, os.WriteFile(golden, []byte(recordTranscript(t, dial(t, *record))), 0o600))
		return
	}
	want, err := os.ReadFile(golden)
	require.NoError(t, err)
	withEachPath(t, func(t *testing.T, choosePath func(*Server)) { //nolint:thelper // It is the body of a test.
		_, addr := serve(t, Config{}, servicetest.OpenMember(t, engine.NewMem(), nil), choosePath)
		require.Equal(t, string(want), recordTranscript(t, dial(t, addr)))
	})
}

// volatileParts matches the parts of the answers that differ from run to run.
var volatileParts = []struct {
	pattern *regexp.Regexp
	name    string
}{
	{regexp.MustCompile(`cluster_id:\d+`), "cluster_id:C"},
	{regexp.MustCompile(`member_id:\d+`), "member_id:M"},
	{regexp.MustCompile(`raft_term:\d+`), "raft_term:T"},
	{regexp.MustCompile(`ID:\d{10,}`), "ID:I"},
	{regexp.MustCompile(`TTL:\d{3} grantedTTL`), "TTL:N grantedTTL"},
	{regexp.MustCompile(`(peer|client)URLs:"[^"]*"`), "${1}URLs:U"},
}

func render(m proto.Message, err error) string {
	if err != nil {
		return fmt.Sprintf("%s: %q", status.Code(err), status.Convert(err).Message())
	}
	text := strings.Join(strings.Fields(prototext.MarshalOptions{}.Format(m)), " ")
	text = strings.ReplaceAll(strings.ReplaceAll(text, " }", "}"), "{ ", "{")
	for _, v := range volatileParts {
		text = v.pattern.ReplaceAllString(text, v.name)
	}
	return text
}

// transcriber sends requests in order, and records the answers.
type transcriber struct {
	ctx     context.Context
	kv      pb.KVClient
	answers strings.Builder
}

func (tr *transcriber) recordResponse(question string, m proto.Message, err error) {
	fmt.Fprintf(&tr.answers, "%s\n    %s\n", question, render(m, err))
}

func (tr *transcriber) get(question string, r *pb.RangeRequest) {
	resp, err := tr.kv.Range(tr.ctx, r)
	tr.recordResponse("range "+question, resp, err)
}

func (tr *transcriber) put(question string, r *pb.PutRequest) {
	resp, err := tr.kv.Put(tr.ctx, r)
	tr.recordResponse("put "+question, resp, err)
}

func (tr *transcriber) del(question string, r *pb.DeleteRangeRequest) {
	resp, err := tr.kv.DeleteRange(tr.ctx, r)
	tr.recordResponse("delete "+question, resp, err)
}

func (tr *transcriber) txn(question string, r *pb.TxnRequest) {
	resp, err := tr.kv.Txn(tr.ctx, r)
	tr.recordResponse("txn "+question, resp, err)
}

func (tr *transcriber) stream(question string, r *pb.RangeRequest) {
	stream, err := tr.kv.RangeStream(tr.ctx, r)
	whole := &pb.RangeResponse{}
	for err == nil {
		var m *pb.RangeStreamResponse
		if m, err = stream.Recv(); err == nil {
			proto.Merge(whole, m.RangeResponse) // Merge the chunks, because their sizes may differ from etcd's.
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	tr.recordResponse("stream "+question, whole, err)
}

func recordTranscript(t *testing.T, cc *grpc.ClientConn) string {
	t.Helper()
	tr := &transcriber{ctx: testContext(t), kv: pb.NewKVClient(cc)}
	tr.askKeys()
	tr.askTxns()
	tr.askLeases(t, pb.NewLeaseClient(cc))
	tr.askRanges()
	tr.askCompactions()
	tr.askOtherServices(cc)
	return tr.answers.String()
}

func (tr *transcriber) askKeys() {
	b := func(s string) []byte { return []byte(s) }
	tr.get("of a fresh store", &pb.RangeRequest{Key: b("a")})
	tr.get("without a key", &pb.RangeRequest{})
	tr.get("in an unknown order", &pb.RangeRequest{Key: b("a"), SortOrder: 7})
	tr.get("by an unknown target", &pb.RangeRequest{Key: b("a"), SortTarget: -1})
	tr.get("at -1", &pb.RangeRequest{Key: b("a"), Revision: -1})
	tr.get("in the future", &pb.RangeRequest{Key: b("a"), Revision: 99})
	tr.put("a key", &pb.PutRequest{Key: b("a"), Value: b("1")})
	tr.put("it again", &pb.PutRequest{Key: b("a"), Value: b("2"), PrevKv: true})
	tr.put("without a key", &pb.PutRequest{Value: b("2"), PrevKv: true})
	tr.put("ignoring the value of no key", &pb.PutRequest{Key: b("x"), IgnoreValue: true})
	tr.put("ignoring the lease of no key", &pb.PutRequest{Key: b("x"), IgnoreLease: true})
	tr.put("ignoring the value that it gives", &pb.PutRequest{Key: b("x"), Value: b("1"), IgnoreValue: true})
	tr.put("ignoring the lease that it gives", &pb.PutRequest{Key: b("x"), Lease: 1, IgnoreLease: true})
	tr.put("with no such lease", &pb.PutRequest{Key: b("x"), Lease: 1})
	tr.put("too large", &pb.PutRequest{Key: b("x"), Value: make([]byte, 1600<<10)})
	tr.put("so large that it is not read", &pb.PutRequest{Key: b("x"), Value: make([]byte, 3<<20)})
	tr.put("as large as can be", &pb.PutRequest{Key: b("x"), Value: make([]byte, 1536<<10-26)})
	tr.put("a byte or two larger", &pb.PutRequest{Key: b("x"), Value: make([]byte, 1536<<10-24)})
	tr.del("without a key", &pb.DeleteRangeRequest{})
	tr.del("of nothing", &pb.DeleteRangeRequest{Key: b("zz")})
	tr.del("of a key", &pb.DeleteRangeRequest{Key: b("x")})
	tr.del("with the end first", &pb.DeleteRangeRequest{Key: b("b"), RangeEnd: b("a")})
	tr.del("of all", &pb.DeleteRangeRequest{Key: b("\x00"), RangeEnd: b("\x00"), PrevKv: true})
}

func (tr *transcriber) askTxns() {
	tr.txn("of nothing", &pb.TxnRequest{})
	tr.txn("put", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("a")}})
	tr.txn("range, put, range, delete, range", &pb.TxnRequest{
		Success: kvreq.Ops{kvreq.Range("a", ""), kvreq.Put("b"), kvreq.Range("a", "z"), kvreq.Del("a", ""), kvreq.Range("a", "z")},
	})
	tr.txn("delete of nothing, range", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Del("q", ""), kvreq.Range("a", "z")}})
	tr.txn("delete of nothing, put, delete of nothing", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Del("q", ""), kvreq.Put("d"), kvreq.Del("q", "")}})
	tr.txn("nested", &pb.TxnRequest{Success: kvreq.Ops{
		kvreq.Txn(kvreq.Ops{kvreq.Put("c"), kvreq.Range("c", "")}, nil), kvreq.Range("c", ""), kvreq.Txn(nil, nil),
	}})
	tr.txn("failed", &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: []byte("a"), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: 77}}},
		Success: kvreq.Ops{kvreq.Put("a")}, Failure: kvreq.Ops{kvreq.Range("b", "")},
	})
	tr.txn("of an operation that is none", &pb.TxnRequest{Success: kvreq.Ops{{}}})
	tr.txn("in the future", &pb.TxnRequest{Success: kvreq.Ops{
		kvreq.Put("a"), {Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a"), Revision: 999}}},
	}})
	tr.txn("put, put", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("k"), kvreq.Put("k")}})
	tr.txn("put, delete", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("k"), kvreq.Del("k", "")}})
	tr.txn("delete, delete", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Del("k", ""), kvreq.Del("a", "z")}})
	tr.txn("nested delete, nested put", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Del("k", "")}, nil), kvreq.Txn(kvreq.Ops{kvreq.Put("k")}, nil)}})
	tr.txn("put or delete", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("k")}, kvreq.Ops{kvreq.Del("k", "")})}})
	tr.txn("delete or put", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Del("k", "")}, kvreq.Ops{kvreq.Put("k")})}})
	tr.txn("put or put", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("k")}, kvreq.Ops{kvreq.Put("k")})}})
	tr.txn("put, nested delete", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("k"), kvreq.Txn(kvreq.Ops{kvreq.Del("a", "z")}, nil)}})

	compare := func(question string, c *pb.Compare) {
		tr.txn("if "+question, &pb.TxnRequest{Compare: []*pb.Compare{c}})
	}
	there := []byte("k")
	gone := []byte("gone")
	end := []byte("gonf")
	compare("no key", &pb.Compare{})
	compare("unknown target =", &pb.Compare{Key: there, Target: 9})
	compare("unknown target !=", &pb.Compare{Key: there, Target: 9, Result: pb.Compare_NOT_EQUAL})
	compare("unknown result", &pb.Compare{Key: there, Target: pb.Compare_MOD, Result: 9})
	compare("unknown result of a value", &pb.Compare{Key: there, Target: pb.Compare_VALUE, Result: 9})
	compare("unknown result of a value that is not there", &pb.Compare{Key: gone, Target: pb.Compare_VALUE, Result: 9})
	compare("mod = a version", &pb.Compare{Key: gone, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_Version{Version: 3}})
	compare("create > 0, in an empty range", &pb.Compare{Key: gone, RangeEnd: end, Target: pb.Compare_CREATE, Result: pb.Compare_GREATER})
	compare("create = 0, in an empty range", &pb.Compare{Key: gone, RangeEnd: end, Target: pb.Compare_CREATE})
	compare("value, in an empty range", &pb.Compare{Key: gone, RangeEnd: end, Target: pb.Compare_VALUE})
	compare("version > 0, of all", &pb.Compare{Key: []byte{0}, RangeEnd: []byte{0}, Target: pb.Compare_VERSION, Result: pb.Compare_GREATER})

	var many kvreq.Ops
	for n := range 129 {
		many = append(many, kvreq.Range(fmt.Sprint(n), ""))
	}
	tr.txn("of 129", &pb.TxnRequest{Success: many})
	tr.txn("of 128, nested", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(many[:128], nil)}})
}

func (tr *transcriber) askLeases(t *testing.T, client pb.LeaseClient) {
	t.Helper()
	grant := func(question string, id, ttl int64) {
		resp, err := client.LeaseGrant(tr.ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		tr.recordResponse("grant "+question, resp, err)
	}
	revoke := func(question string, id int64) {
		resp, err := client.LeaseRevoke(tr.ctx, &pb.LeaseRevokeRequest{ID: id})
		tr.recordResponse("revoke "+question, resp, err)
	}
	ttl := func(question string, id int64, keys bool) {
		resp, err := client.LeaseTimeToLive(tr.ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: keys})
		tr.recordResponse("time to live "+question, resp, err)
	}
	grant("a lease", 5, 500)
	grant("it again", 5, 500)
	grant("for 0 s", 6, 0)
	revoke("one without keys", 6)
	grant("for -1 s", -7, -1)
	revoke("one with an ID below zero", -7)
	grant("for too long", 8, 9_000_000_001)
	grant("for as long as can be", 9, 9_000_000_000)
	grant("with any ID", 0, 5000)
	tr.put("with a lease", &pb.PutRequest{Key: []byte("leased"), Lease: 5})
	ttl("of a lease", 5, false)
	ttl("with keys", 5, true)
	ttl("of no lease", 555, true)
	ttl("of 0", 0, true)
	leases, err := client.LeaseLeases(tr.ctx, &pb.LeaseLeasesRequest{})
	tr.recordResponse("leases", leases, err)
	stream, err := client.LeaseKeepAlive(tr.ctx)
	require.NoError(t, err)
	for _, id := range []int64{5, 555, 0} {
		require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: id}))
		resp, err := stream.Recv()
		tr.recordResponse(fmt.Sprint("keep alive ", id), resp, err)
	}
	revoke("one with a key", 5)
	revoke("it again", 5)
	revoke("0", 0)
}

func (tr *transcriber) askRanges() {
	for n := range 12 {
		tr.put("one of twelve", &pb.PutRequest{Key: fmt.Appendf(nil, "s%02d", n), Value: []byte{byte('z' - n)}})
	}
	all := func() *pb.RangeRequest { return &pb.RangeRequest{Key: []byte("s"), RangeEnd: []byte("t")} }
	for _, ask := range []func(string, *pb.RangeRequest){tr.get, tr.stream} {
		with := func(question string, change func(*pb.RangeRequest)) {
			r := all()
			change(r)
			ask(question, r)
		}
		with("all", func(*pb.RangeRequest) {})
		with("limit 3", func(r *pb.RangeRequest) { r.Limit = 3 })
		with("limit 12", func(r *pb.RangeRequest) { r.Limit = 12 })
		with("limit 13", func(r *pb.RangeRequest) { r.Limit = 13 })
		with("limit -2", func(r *pb.RangeRequest) {
			r.Limit = -2
			r.KeysOnly = true
		})
		with("nothing", func(r *pb.RangeRequest) { r.Key = []byte("ss") })
		with("count", func(r *pb.RangeRequest) {
			r.CountOnly = true
			r.Limit = 2
		})
		with("keys", func(r *pb.RangeRequest) {
			r.KeysOnly = true
			r.Limit = 2
		})
		with("of an older revision", func(r *pb.RangeRequest) {
			r.Revision = 16
			r.Key = []byte("a")
		})
		with("in ascending order", func(r *pb.RangeRequest) {
			r.SortOrder = pb.RangeRequest_ASCEND
			r.Limit = 1
		})
		with("in descending order", func(r *pb.RangeRequest) {
			r.SortOrder = pb.RangeRequest_DESCEND
			r.Limit = 1
		})
		with("by version", func(r *pb.RangeRequest) {
			r.SortOrder = pb.RangeRequest_ASCEND
			r.SortTarget = pb.RangeRequest_CREATE
		})
		with("filtered", func(r *pb.RangeRequest) {
			r.MinModRevision = 25
			r.Limit = 2
		})
		with("filtered otherwise", func(r *pb.RangeRequest) {
			r.MaxCreateRevision = 25
			r.KeysOnly = true
		})
		with("without a key", func(r *pb.RangeRequest) {
			r.Key = nil
			r.MinModRevision = 3
		})
		with("in the future", func(r *pb.RangeRequest) { r.Revision = 999 })
		with("at -1", func(r *pb.RangeRequest) {
			r.Revision = -1
			r.Limit = 1
		})
		with("to no end", func(r *pb.RangeRequest) {
			r.Key = []byte("s09")
			r.RangeEnd = []byte{0}
		})
		with("with the end first", func(r *pb.RangeRequest) {
			r.Key = []byte("t")
			r.RangeEnd = []byte("s")
		})
	}
	r := all()
	r.SortOrder = pb.RangeRequest_ASCEND
	r.SortTarget = pb.RangeRequest_VALUE
	r.Limit = 3
	tr.get("by value", r)
	r = all()
	r.SortTarget = pb.RangeRequest_VALUE // Set no limit: with a limit, etcd would sort only the keys that it has read.
	tr.get("by value, without an order", r)
}

func (tr *transcriber) askCompactions() {
	compact := func(rev int64, physical bool) {
		resp, err := tr.kv.Compact(tr.ctx, &pb.CompactionRequest{Revision: rev, Physical: physical})
		tr.recordResponse(fmt.Sprintf("compact at %d, physical: %t", rev, physical), resp, err)
	}
	compact(-1, false)
	compact(3, true)
	compact(3, false)
	compact(2, false)
	compact(999, false)
	compact(4, false)
	for _, ask := range []func(string, *pb.RangeRequest){tr.get, tr.stream} {
		ask("below the compaction", &pb.RangeRequest{Key: []byte("a"), Revision: 3})
		ask("at the compaction", &pb.RangeRequest{Key: []byte("a"), Revision: 4})
	}
	tr.txn("below the compaction", &pb.TxnRequest{Success: kvreq.Ops{
		{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a"), Revision: 3}}},
	}})
}

func (tr *transcriber) askOtherServices(cc *grpc.ClientConn) {
	cluster := pb.NewClusterClient(cc)
	members, err := cluster.MemberList(tr.ctx, &pb.MemberListRequest{Linearizable: true})
	tr.recordResponse("members", members, err)
	added, err := cluster.MemberAdd(tr.ctx, &pb.MemberAddRequest{PeerURLs: []string{"nonsense"}})
	tr.recordResponse("add a member with bad URLs", added, err)
	removed, err := cluster.MemberRemove(tr.ctx, &pb.MemberRemoveRequest{ID: 4})
	tr.recordResponse("remove a member that is not there", removed, err)
	promoted, err := cluster.MemberPromote(tr.ctx, &pb.MemberPromoteRequest{ID: members.GetHeader().GetMemberId()})
	tr.recordResponse("promote a voter", promoted, err)

	maintenance := pb.NewMaintenanceClient(cc)
	alarms, err := maintenance.Alarm(tr.ctx, &pb.AlarmRequest{})
	tr.recordResponse("alarms", alarms, err)
	defragmented, err := maintenance.Defragment(tr.ctx, &pb.DefragmentRequest{})
	tr.recordResponse("defragment", defragmented, err)
	moved, err := maintenance.MoveLeader(tr.ctx, &pb.MoveLeaderRequest{TargetID: 4})
	tr.recordResponse("move the leader to a stranger", moved, err)
	moved, err = maintenance.MoveLeader(tr.ctx, &pb.MoveLeaderRequest{TargetID: members.GetHeader().GetMemberId()})
	tr.recordResponse("move the leader to the leader", moved, err)
	hash, err := maintenance.HashKV(tr.ctx, &pb.HashKVRequest{Revision: 2})
	tr.recordResponse("hash below the compaction", hash, err)
	hash, err = maintenance.HashKV(tr.ctx, &pb.HashKVRequest{Revision: 999})
	tr.recordResponse("hash of the future", hash, err)

	auth := pb.NewAuthClient(cc)
	state, err := auth.AuthStatus(tr.ctx, &pb.AuthStatusRequest{})
	tr.recordResponse("authentication", state, err)
	token, err := auth.Authenticate(tr.ctx, &pb.AuthenticateRequest{Name: "a", Password: "b"})
	tr.recordResponse("authenticate", token, err)
	users, err := auth.UserList(tr.ctx, &pb.AuthUserListRequest{})
	tr.recordResponse("users", users, err)
	user, err := auth.UserGet(tr.ctx, &pb.AuthUserGetRequest{Name: "u"})
	tr.recordResponse("a user", user, err)
	tr.recordResponse("no such method", nil, cc.Invoke(tr.ctx, "/etcdserverpb.KV/Nonsense", &pb.PutRequest{}, &pb.PutResponse{}))
}
