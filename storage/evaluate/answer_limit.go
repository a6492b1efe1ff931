package evaluate

import (
	"cmp"
	"context"
	"errors"
	"math"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// ErrAnswerTooLong means that the answer would exceed its size limit. The request had no effect.
var ErrAnswerTooLong = errors.New("evaluate: the response exceeds the size limit")

// AnswerSizeError is [ErrAnswerTooLong] with an estimate of the limit that a write needs. The estimate leaves out the
// operations after the one that has failed.
type AnswerSizeError struct{ Bytes int }

func (*AnswerSizeError) Error() string { return ErrAnswerTooLong.Error() }

// Unwrap returns ErrAnswerTooLong.
func (*AnswerSizeError) Unwrap() error { return ErrAnswerTooLong }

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

// maxEstimateBytes ends the scan for an estimate, because other writes wait meanwhile. No member forwards a longer answer.
const maxEstimateBytes = 64 << 20

// withEstimate turns ErrAnswerTooLong into an [AnswerSizeError], if g has caused it. It reads no values.
func (r *request) withEstimate(err error, src source, g *Range) error {
	// A filter may leave little of a long range.
	if !errors.Is(err, ErrAnswerTooLong) || g.isFiltered() || MaxAnswer(r.ctx) >= maxEstimateBytes {
		return err
	}
	cur, err := src.scan(r.scanContext(), mvcc.SpanOf(g.Key, g.End))
	if err != nil {
		return err
	}
	defer func() { _ = cur.Close() }()
	bytes := int(r.answer) + fixedBytes
	for n := int64(0); (g.Limit <= 0 || n < g.Limit) && bytes < maxEstimateBytes && cur.Next(); n++ {
		if g.KeysOnly {
			bytes += fixedBytes + len(cur.Key())
		} else {
			bytes += fixedBytes + cur.MaxSize()
		}
	}
	if err := cur.Err(); err != nil {
		return err
	}
	return &AnswerSizeError{Bytes: bytes}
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
