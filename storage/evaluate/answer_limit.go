package evaluate

import (
	"cmp"
	"context"
	"errors"
	"math"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ErrAnswerTooLong means that the answer would exceed its size limit. The request had no effect.
var ErrAnswerTooLong = errors.New("evaluate: the response exceeds the size limit")

// defaultMaxAnswer limits an answer if [WithMaxAnswer] is not used. It is the size of the largest protobuf message.
const defaultMaxAnswer = math.MaxInt32

type maxAnswerKey struct{}

// WithMaxAnswer returns a context that limits the total bytes of keys and values in an answer. A request that exceeds
// the limit fails with ErrAnswerTooLong. If the request is a read, the caller should then stream it instead.
func WithMaxAnswer(ctx context.Context, bytes int) context.Context {
	return context.WithValue(ctx, maxAnswerKey{}, bytes)
}

// MaxAnswer returns the limit that [WithMaxAnswer] has set, or else the default of 2 GiB.
func MaxAnswer(ctx context.Context) int {
	limit, _ := ctx.Value(maxAnswerKey{}).(int)
	return cmp.Or(limit, defaultMaxAnswer)
}

// answerSize is the size of an answer that is being built. A small transaction can read one large value thousands of
// times, so the limit must be checked before the answer is complete.
type answerSize int

// grow increases the size by the given number of bytes. It returns ErrAnswerTooLong if the size exceeds the limit.
func (n *answerSize) grow(ctx context.Context, bytes int) error {
	if *n += answerSize(bytes); int(*n) > MaxAnswer(ctx) {
		return ErrAnswerTooLong
	}
	return nil
}

// fixedBytes is an upper bound on the encoded size of a result or a KeyValue, not counting keys and values.
const fixedBytes = 64

// Bytes returns the approximate encoded size of the result.
func (r *Result) Bytes() int {
	n := r.ownBytes()
	for i := range r.Responses {
		n += r.Responses[i].Bytes()
	}
	return n
}

// ownBytes is like Bytes, but leaves out nested results.
func (r *Result) ownBytes() int {
	n := fixedBytes
	for _, kv := range r.KVs {
		n += kvBytes(kv)
	}
	for _, kv := range r.PrevKVs {
		n += kvBytes(kv)
	}
	return n
}

func kvBytes(kv *mvccpb.KeyValue) int { return fixedBytes + len(kv.Key) + len(kv.Value) }
