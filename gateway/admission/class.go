package admission

import (
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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

// kvService is the prefix of the KV service's method names. Calls to other services are exempt from the limits, except
// for the request types that Limiter.classify lists.
const kvService = "/etcdserverpb.KV/"

// call holds the properties of a request that the limiter needs.
type call struct {
	class Class
	key   []byte
	// list is the request itself if that is a RangeRequest with a non-empty RangeEnd. Otherwise list is nil.
	list *pb.RangeRequest
	// txn is set if the request is a transaction that reads key ranges.
	txn *pb.TxnRequest
}

// classify determines a request's priority level ([Class]) and the etcd key that it accesses. It is cheap and allocates
// nothing.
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
		return call{class: l.pointClass(Mutating, r.Key), key: r.Key}
	case *pb.DeleteRangeRequest:
		if l.quotaReached() {
			return call{class: Exempt, key: r.Key}
		}
		if len(r.RangeEnd) > 0 {
			return call{class: Mutating, key: r.Key}
		}
		return call{class: l.pointClass(Mutating, r.Key), key: r.Key}
	case *pb.TxnRequest:
		return l.classifyTxn(r)
	case *pb.CompactionRequest:
		if l.quotaReached() {
			return call{class: Exempt}
		}
		return call{class: Mutating}
	case *pb.LeaseGrantRequest:
		// Each time kube-apiserver renews its own key under masterleases/, it first requests a new, short lease. That
		// request has no key, so recognize it by its TTL.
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

// classifyTxn classifies a transaction by both of its branches, because either may run.
func (l *Limiter) classifyTxn(r *pb.TxnRequest) call {
	var key []byte
	if len(r.Compare) > 0 {
		key = r.Compare[0].GetKey()
	}
	writes, lists, frees := false, false, true
	for _, branch := range [2][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range branch {
			var k []byte
			switch op := op.GetRequest().(type) {
			case *pb.RequestOp_RequestRange:
				k = op.RequestRange.GetKey()
				lists = lists || len(op.RequestRange.GetRangeEnd()) > 0
			case *pb.RequestOp_RequestPut:
				k = op.RequestPut.GetKey()
				writes, frees = true, false
			case *pb.RequestOp_RequestDeleteRange:
				k = op.RequestDeleteRange.GetKey()
				writes = true
			default: // A nested transaction or an empty operation counts as a write.
				writes, frees = true, false
			}
			if key == nil {
				key = k
			}
		}
	}
	c := call{key: key}
	if lists {
		c.txn = r
	}
	switch {
	case writes && frees && l.quotaReached():
		c.class = Exempt
	case lists && !writes:
		c.class = Lists
	case lists:
		c.class = Mutating
	case writes:
		c.class = l.pointClass(Mutating, key)
	default:
		c.class = l.pointClass(ReadOnly, key)
	}
	return c
}

// pointClass returns the class of a single-key request. It returns Leases for Kubernetes Lease objects and
// masterleases, and the given class for all other keys.
func (l *Limiter) pointClass(class Class, key []byte) Class {
	for _, root := range l.leaseRoots {
		// Also match the bare resource path, such as /registry/leases: kube-apiserver reads that key before answering a
		// GET from its cache.
		if n := len(root); len(key) >= n && string(key[:n]) == root && (len(key) == n || key[n] == '/') {
			return Leases
		}
	}
	return class
}

// isHealth reports whether key is the one that health checks read.
func (l *Limiter) isHealth(key []byte) bool {
	return string(key) == l.healthKey || string(key) == "health"
}
