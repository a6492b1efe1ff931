package evaluate

import (
	"context"
	"errors"
)

// ErrAnswerTooLong means that the answer would exceed the limit set by [WithMaxAnswer]. The request had no effect.
var ErrAnswerTooLong = errors.New("evaluate: the response exceeds the size limit")

type maxAnswerKey struct{}

// WithMaxAnswer returns a context that limits the total bytes of keys and values in an answer. A request that exceeds
// the limit fails with ErrAnswerTooLong. If the request is a read, the caller should then stream it instead. The limit
// does not apply to sorted or filtered reads, because they cannot be streamed.
func WithMaxAnswer(ctx context.Context, bytes int) context.Context {
	return context.WithValue(ctx, maxAnswerKey{}, bytes)
}

// MaxAnswer returns the limit set by WithMaxAnswer, or 0.
func MaxAnswer(ctx context.Context) int {
	limit, _ := ctx.Value(maxAnswerKey{}).(int)
	return limit
}

// answerFits reports whether res is within the size limit set by WithMaxAnswer.
func (r *request) answerFits(res *Result) bool {
	if !r.multiOp && len(res.PrevKVs) < 2 {
		return true // A single key and its value are exempt from the limit.
	}
	limit := MaxAnswer(r.ctx)
	return limit == 0 || res.Bytes() <= limit
}

// Bytes returns the approximate encoded size of the result.
func (r *Result) Bytes() int {
	const fixed = 64
	n := fixed
	for _, kv := range r.KVs {
		n += fixed + len(kv.Key) + len(kv.Value)
	}
	for _, kv := range r.PrevKVs {
		n += fixed + len(kv.Key) + len(kv.Value)
	}
	for i := range r.Responses {
		n += r.Responses[i].Bytes()
	}
	return n
}
