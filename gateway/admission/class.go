package admission

import (
	"bytes"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A Class is a kind of request with its own seats and queues, so that no class can starve another.
// kube-apiserver calls this a priority level.
type Class uint8

// These are the classes of requests. The package comment explains them.
const (
	Exempt Class = iota
	Leases
	Mutating
	ReadOnly
	Lists
	Passwords
	numClasses
)

var classNames = [numClasses]string{"exempt", "leases", "mutating", "readonly", "lists", "passwords"}

func (c Class) String() string { return classNames[c] }

// kvService is the prefix of the KV service's method names.
const kvService = "/etcdserverpb.KV/"

// call is the limiter's summary of a request.
type call struct {
	class Class
	key   []byte
	// list is set if the request is a RangeRequest with a RangeEnd.
	list *pb.RangeRequest
	// txn is set if the request is a transaction that reads key ranges.
	txn *pb.TxnRequest
	// singleWriteBytes is the size of a write that names only one key, and 0 for other requests.
	singleWriteBytes int
}

// classify determines a request's class and key. It does not allocate.
func (l *Limiter) classify(method string, req any) call {
	switch r := req.(type) {
	case *pb.RangeRequest:
		if len(r.RangeEnd) > 0 {
			return call{class: Lists, key: r.Key, list: r}
		}
		if l.isHealth(r.Key) {
			return call{class: Exempt, key: r.Key}
		}
		return call{class: l.pointClass(ReadOnly, r.Key), key: r.Key}
	case *pb.PutRequest:
		return call{class: l.pointClass(Mutating, r.Key), key: r.Key, singleWriteBytes: len(r.Key) + len(r.Value)}
	case *pb.DeleteRangeRequest:
		if l.quotaReached() {
			return call{class: Exempt, key: r.Key}
		}
		if len(r.RangeEnd) > 0 {
			return call{class: Mutating, key: r.Key}
		}
		return call{class: l.pointClass(Mutating, r.Key), key: r.Key, singleWriteBytes: len(r.Key)}
	case *pb.TxnRequest:
		return l.classifyTxn(r)
	case *pb.CompactionRequest:
		if l.quotaReached() {
			return call{class: Exempt}
		}
		return call{class: Mutating}
	case *pb.LeaseGrantRequest:
		// kube-apiserver regularly requests a new lease as its heartbeat. These requests must not queue behind ordinary
		// writes. They name no key, so recognize them by their TTL.
		if r.TTL == masterLeaseTTL {
			return call{class: Leases}
		}
		return call{class: Mutating}
	case *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.HashRequest, *pb.HashKVRequest:
		return call{class: ReadOnly}
	case *pb.AuthenticateRequest, *pb.AuthUserAddRequest, *pb.AuthUserChangePasswordRequest:
		return call{class: Passwords}
	}
	if strings.HasPrefix(method, kvService) {
		return call{class: Mutating}
	}
	return call{class: Exempt}
}

// masterLeaseTTL is the TTL, in seconds, of kube-apiserver's entry in masterleases.
const masterLeaseTTL = 15

// txnSummary describes the operations of a transaction and of its nested transactions.
type txnSummary struct {
	// key is the first key that the transaction names.
	key []byte
	// bytes is the size of all keys and values.
	bytes int
	// hasOtherKeys is set if the transaction names a second key, or a range.
	hasOtherKeys bool
	// hasList is set if an operation reads a key range.
	hasList bool
	// hasDelete is set if an operation deletes keys.
	hasDelete bool
	// hasPut is set if an operation puts a key. To be safe, it is also set if an operation is empty or is nested too
	// deeply to inspect.
	hasPut bool
}

func (s *txnSummary) addKey(key, rangeEnd, value []byte) {
	if s.key == nil {
		s.key = key
	}
	s.bytes += len(key) + len(value)
	s.hasOtherKeys = s.hasOtherKeys || len(rangeEnd) > 0 || !bytes.Equal(key, s.key)
}

// add updates the summary with both branches of r, because either may run. maxDepth limits the recursion into nested
// transactions.
func (s *txnSummary) add(r *pb.TxnRequest, maxDepth int) {
	if maxDepth == 0 {
		s.hasPut = true
		s.hasOtherKeys = true
		return
	}
	for _, c := range r.GetCompare() {
		s.addKey(c.GetKey(), c.GetRangeEnd(), c.GetValue())
	}
	for _, branch := range [2][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			switch op := op.GetRequest().(type) {
			case *pb.RequestOp_RequestRange:
				s.addKey(op.RequestRange.GetKey(), op.RequestRange.GetRangeEnd(), nil)
				s.hasList = s.hasList || len(op.RequestRange.GetRangeEnd()) > 0
			case *pb.RequestOp_RequestPut:
				s.addKey(op.RequestPut.GetKey(), nil, op.RequestPut.GetValue())
				s.hasPut = true
			case *pb.RequestOp_RequestDeleteRange:
				s.addKey(op.RequestDeleteRange.GetKey(), op.RequestDeleteRange.GetRangeEnd(), nil)
				s.hasDelete = true
			case *pb.RequestOp_RequestTxn:
				s.add(op.RequestTxn, maxDepth-1)
			default: // An empty operation counts as a put.
				s.hasPut = true
			}
		}
	}
}

// classifyTxn classifies a transaction by all of its operations, including nested ones.
func (l *Limiter) classifyTxn(r *pb.TxnRequest) call {
	var s txnSummary
	s.add(r, evaluate.MaxTxnDepth)
	c := call{key: s.key}
	if s.hasList {
		c.txn = r
	}
	writes := s.hasPut || s.hasDelete
	switch {
	case s.hasDelete && !s.hasPut && !s.hasList && l.quotaReached():
		c.class = Exempt
	case s.hasList && !writes:
		c.class = Lists
	case s.hasList:
		c.class = Mutating
	case writes:
		c.class = l.pointClass(Mutating, s.key)
		if !s.hasOtherKeys {
			c.singleWriteBytes = s.bytes
		}
	default:
		c.class = l.pointClass(ReadOnly, s.key)
	}
	return c
}

// pointClass classifies a request for a single key. It returns [Leases] if the key holds a Kubernetes Lease object or
// is under masterleases/. For any other key, it returns the given class.
func (l *Limiter) pointClass(class Class, key []byte) Class {
	// This also matches the root key itself, such as /registry/leases. kube-apiserver reads that key before it serves a
	// Lease from its cache, so this read is just as urgent.
	if name, _ := l.planes.ResourceOf(key); string(name) == "leases" || string(name) == "masterleases" {
		return Leases
	}
	return class
}

// isHealth reports whether key is the one that health checks read.
func (l *Limiter) isHealth(key []byte) bool {
	return string(key[len(l.planes.RootOf(key)):]) == "health"
}
