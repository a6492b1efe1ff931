package request

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
)

const (
	// A transaction may have totalOpsFactor * gateway.Config.MaxTxnOps operations in total, including nested ones. In etcd,
	// only the request size limits this total.
	totalOpsFactor = 64
	// logOverhead is the number of bytes that etcd's log entry adds to a request. etcd's size limit applies to
	// the whole entry.
	logOverhead = 18
)

// RangeStream returns these errors for options that it does not support. The texts are etcd's.
var (
	ErrStreamSorted   = status.Error(codes.Unimplemented, "RangeStream does not support custom sort orders")
	errStreamFiltered = status.Error(codes.Unimplemented, "RangeStream does not support revision filters")
)

// CheckRange refuses a malformed read.
func CheckRange(r *pb.RangeRequest) error {
	if len(r.GetKey()) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	if r.SortOrder < pb.RangeRequest_NONE || r.SortOrder > pb.RangeRequest_DESCEND ||
		r.SortTarget < pb.RangeRequest_KEY || r.SortTarget > pb.RangeRequest_VALUE {
		return rpctypes.ErrGRPCInvalidSortOption
	}
	return nil
}

// CheckRangeStream refuses the sort orders and filters that etcd refuses. As in etcd, a sort target without an
// order is accepted, and means ascending order.
func CheckRangeStream(r *pb.RangeRequest) error {
	if err := CheckRange(r); err != nil {
		return err
	}
	byKey := r.SortTarget == pb.RangeRequest_KEY && r.SortOrder == pb.RangeRequest_ASCEND
	if r.SortOrder != pb.RangeRequest_NONE && !byKey {
		return ErrStreamSorted
	}
	if r.MinModRevision != 0 || r.MaxModRevision != 0 || r.MinCreateRevision != 0 || r.MaxCreateRevision != 0 {
		return errStreamFiltered
	}
	return nil
}

// CheckPut refuses a malformed put.
func CheckPut(r *pb.PutRequest) error {
	switch {
	case len(r.GetKey()) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case r.IgnoreValue && len(r.Value) != 0:
		return rpctypes.ErrGRPCValueProvided
	case r.IgnoreLease && r.Lease != 0:
		return rpctypes.ErrGRPCLeaseProvided
	}
	return nil
}

// CheckDelete refuses a malformed deletion.
func CheckDelete(r *pb.DeleteRangeRequest) error {
	if len(r.GetKey()) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	return nil
}

// MaxTotalOps returns how many comparisons and operations a transaction may have, including nested ones.
func MaxTotalOps(maxOps int) int { return totalOpsFactor * maxOps }

// NumOps returns the number of comparisons and operations in a transaction, including nested ones.
func NumOps(r *pb.TxnRequest) int {
	n := len(r.GetCompare())
	for _, branch := range [2][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		n += len(branch)
		for _, op := range branch {
			if nested := op.GetRequestTxn(); nested != nil {
				n += NumOps(nested)
			}
		}
	}
	return n
}

// CheckTxn checks a transaction, including nested transactions. It refuses a transaction that could change a key twice.
func CheckTxn(r *pb.TxnRequest, maxOps int) error {
	total := MaxTotalOps(maxOps)
	if err := checkTxnOps(r, maxOps, evaluate.MaxTxnDepth, &total); err != nil {
		return err
	}
	if err := checkOverlaps(r.GetSuccess()); err != nil {
		return err
	}
	return checkOverlaps(r.GetFailure())
}

// checkTxnOps validates a transaction. maxOps limits the lengths of r.Compare, r.Success and r.Failure. *opsLeft is how
// many more comparisons and operations the whole request may contain.
func checkTxnOps(r *pb.TxnRequest, maxOps, maxDepth int, opsLeft *int) error {
	longest := max(len(r.GetCompare()), len(r.GetSuccess()), len(r.GetFailure()))
	*opsLeft -= len(r.GetCompare()) + len(r.GetSuccess()) + len(r.GetFailure())
	if longest > maxOps || maxDepth == 0 || *opsLeft < 0 {
		return rpctypes.ErrGRPCTooManyOps
	}
	for _, c := range r.GetCompare() {
		if len(c.GetKey()) == 0 {
			return rpctypes.ErrGRPCEmptyKey
		}
	}
	for _, branch := range [2][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			// As in etcd, nested transactions get a lower operation limit. For example, if maxOps is 128 and r.Success
			// has 100 operations, a nested transaction may have 28.
			if err := checkOp(op, maxOps-longest, maxDepth-1, opsLeft); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkOp(op *pb.RequestOp, maxOps, maxDepth int, total *int) error {
	switch u := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return CheckRange(u.RequestRange)
	case *pb.RequestOp_RequestPut:
		return CheckPut(u.RequestPut)
	case *pb.RequestOp_RequestDeleteRange:
		return CheckDelete(u.RequestDeleteRange)
	case *pb.RequestOp_RequestTxn:
		return checkTxnOps(u.RequestTxn, maxOps, maxDepth, total)
	default:
		// etcd reports an empty operation as a missing key.
		return rpctypes.ErrGRPCKeyNotFound
	}
}

// CheckLeaseGrant refuses a TTL that is too large. One that is too small is later raised to the minimum.
func CheckLeaseGrant(r *pb.LeaseGrantRequest) error {
	if r.GetTTL() > lease.MaxTTL {
		return rpctypes.ErrGRPCLeaseTTLTooLarge
	}
	return nil
}

// CheckPutSize refuses a Put whose log entry would be larger than limit.
func CheckPutSize(r *pb.PutRequest, limit int) error {
	// Skip the exact computation if the put clearly fits. The fields besides key and value take less than 64 bytes.
	if len(r.Key)+len(r.Value)+64 <= limit {
		return nil
	}
	return CheckSize(r, limit)
}

// CheckTxnSize refuses a transaction whose log entry would be larger than limit.
func CheckTxnSize(r *pb.TxnRequest, limit int) error {
	// Compute a cheap upper bound first. An operation takes less than 128 bytes besides its keys and values.
	bound := 64
	for _, c := range r.Compare {
		bound += 128 + len(c.Key) + len(c.RangeEnd) + len(c.GetValue())
	}
	for _, branch := range [2][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range branch {
			switch u := op.Request.(type) {
			case *pb.RequestOp_RequestPut:
				bound += 128 + len(u.RequestPut.Key) + len(u.RequestPut.Value)
			case *pb.RequestOp_RequestRange:
				bound += 128 + len(u.RequestRange.Key) + len(u.RequestRange.RangeEnd)
			case *pb.RequestOp_RequestDeleteRange:
				bound += 128 + len(u.RequestDeleteRange.Key) + len(u.RequestDeleteRange.RangeEnd)
			default:
				// This size estimate does not cover nested transactions, so compute the exact size.
				return CheckSize(r, limit)
			}
		}
	}
	if bound <= limit {
		return nil
	}
	return CheckSize(r, limit)
}

// CheckSize refuses r if its log entry would be larger than limit. It is exact, but slow.
func CheckSize(r proto.Message, limit int) error {
	if proto.Size(r)+logOverhead > limit {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}

// IsReadOnly reports whether a transaction has only reads, in both branches and in all nested transactions.
func IsReadOnly(r *pb.TxnRequest) bool {
	for _, branch := range [...][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			switch u := op.GetRequest().(type) {
			case *pb.RequestOp_RequestPut, *pb.RequestOp_RequestDeleteRange:
				return false
			case *pb.RequestOp_RequestTxn:
				if !IsReadOnly(u.RequestTxn) {
					return false
				}
			}
		}
	}
	return true
}
