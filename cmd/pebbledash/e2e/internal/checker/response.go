package checker

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// ErrResponseMismatch means that a response does not fit its request. It is always a violation.
var ErrResponseMismatch = errors.New("the response does not match the request")

// RangeAnswer converts the response to a plain get.
func RangeAnswer(r *pb.RangeResponse) Answer { return plainAnswer(r.Header, rangeResult(r)) }

// PutAnswer converts the response to a plain put.
func PutAnswer(r *pb.PutResponse) Answer { return plainAnswer(r.Header, putResult(r)) }

// DeleteAnswer converts the response to a plain deletion.
func DeleteAnswer(r *pb.DeleteRangeResponse) Answer { return plainAnswer(r.Header, deleteResult(r)) }

// TxnAnswer converts the response to the transaction q.
func TxnAnswer(q *Request, r *pb.TxnResponse) (Answer, error) {
	a := Answer{Rev: r.Header.Revision, Succeeded: r.Succeeded}
	steps := q.Branch(a.Succeeded)
	if len(r.Responses) != len(steps) {
		return Answer{}, ErrResponseMismatch
	}
	for i, s := range steps {
		switch part := r.Responses[i]; {
		case s.Verb == Get && part.GetResponseRange() != nil:
			a.Parts = append(a.Parts, rangeResult(part.GetResponseRange()))
		case s.Verb == Put && part.GetResponsePut() != nil:
			a.Parts = append(a.Parts, putResult(part.GetResponsePut()))
		case s.Verb == Delete && part.GetResponseDeleteRange() != nil:
			a.Parts = append(a.Parts, deleteResult(part.GetResponseDeleteRange()))
		default:
			return Answer{}, ErrResponseMismatch
		}
	}
	return a, nil
}

func plainAnswer(header *pb.ResponseHeader, result StepResult) Answer {
	return Answer{Rev: header.Revision, Succeeded: true, Parts: []StepResult{result}}
}

func rangeResult(r *pb.RangeResponse) StepResult {
	return StepResult{Items: internItems(r.Kvs), Count: r.Count, More: r.More}
}

func putResult(r *pb.PutResponse) StepResult {
	if r.PrevKv == nil {
		return StepResult{}
	}
	return StepResult{Items: []ItemHandle{internItem(r.PrevKv)}}
}

func deleteResult(r *pb.DeleteRangeResponse) StepResult {
	return StepResult{Items: internItems(r.PrevKvs), Count: r.Deleted}
}
