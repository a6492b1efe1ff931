package grpccodec

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// An operation takes two bytes on the wire, and a hundred times as much once it is decoded. So the operations of a
// transaction are counted before it is decoded.

// unmarshal is like proto.Unmarshal, but does not decode a transaction that has too many operations or levels. It puts a short
// one in its place that is too deep. So the handler refuses and counts the call like any other.
func (c *Codec) unmarshal(b []byte, m proto.Message) error {
	txn, isTxn := m.(*pb.TxnRequest)
	if !isTxn || c.MaxTotalTxnOps == 0 || countOps(b, evaluate.MaxTxnDepth, c.MaxTotalTxnOps) >= 0 {
		return proto.Unmarshal(b, m)
	}
	txn.Reset()
	for range evaluate.MaxTxnDepth {
		nested := new(pb.TxnRequest)
		txn.Success = []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: nested}}}
		txn = nested
	}
	return nil
}

// NumOps returns the number of comparisons and operations that decoding a request of the given method would create.
func (c *Codec) NumOps(method string, message []byte) int {
	if method != pb.KV_Txn_FullMethodName {
		return 0
	}
	if left := countOps(message, evaluate.MaxTxnDepth, c.MaxTotalTxnOps); left >= 0 {
		return c.MaxTotalTxnOps - left
	}
	return 0
}

// countOps subtracts the comparisons and operations of an encoded transaction from opsLeft. The result is negative if they are
// too many, or have more than maxDepth levels.
func countOps(txn []byte, maxDepth, opsLeft int) int {
	if maxDepth == 0 {
		return -1
	}
	for len(txn) > 0 && opsLeft >= 0 {
		var field protowire.Number
		var op []byte
		if field, op, txn = cutField(txn); field < compareField || field > failureField {
			continue
		}
		opsLeft--
		// An operation has one request. But protobuf decodes all that it finds, and keeps the last.
		for numRequests := 0; field != compareField && len(op) > 0 && opsLeft >= 0; {
			var kind protowire.Number
			var request []byte
			if kind, request, op = cutField(op); kind == 0 || kind > nestedTxnField {
				continue
			}
			if numRequests++; numRequests > 1 {
				opsLeft--
			}
			if kind == nestedTxnField {
				opsLeft = countOps(request, maxDepth-1, opsLeft)
			}
		}
	}
	return opsLeft
}

// cutField splits off the first field of a message. The number is 0 unless the field holds bytes. Nothing is left of a malformed
// message, because protobuf stops there too.
func cutField(message []byte) (field protowire.Number, content, rest []byte) {
	field, kind, tagLen := protowire.ConsumeTag(message)
	if tagLen < 0 {
		return 0, nil, nil
	}
	rest = message[tagLen:]
	var n int
	if kind == protowire.BytesType {
		content, n = protowire.ConsumeBytes(rest)
	} else {
		n = protowire.ConsumeFieldValue(field, kind, rest)
		field = 0
	}
	if n < 0 {
		return 0, nil, nil
	}
	return field, content, rest[n:]
}
