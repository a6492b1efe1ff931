package evaluate

import (
	"context"
	"errors"
)

// ErrAnswerTooLong means that the answer would exceed the limit of WithMaxAnswer. The request had
// no effect.
var ErrAnswerTooLong = errors.New("evaluate: the response exceeds the size limit")

type maxAnswerKey struct{}

// WithMaxAnswer makes a request fail if the keys and values in its answer exceed the given size. Callers use it
// for reads that they can stream instead, and for writes whose answer would be too large to deliver. Sorted and
// filtered ranges are exempt, unless they are part of a write.
func WithMaxAnswer(ctx context.Context, bytes int) context.Context {
	return context.WithValue(ctx, maxAnswerKey{}, bytes)
}

// MaxAnswer returns the limit set by WithMaxAnswer, or 0.
func MaxAnswer(ctx context.Context) int {
	most, _ := ctx.Value(maxAnswerKey{}).(int)
	return most
}

type againKey struct{}

// Again marks ctx as belonging to a read that repeats an earlier read of the same request, so that caches do
// not count the request twice.
func Again(ctx context.Context) context.Context { return context.WithValue(ctx, againKey{}, true) }

// IsAgain reports whether Again has marked ctx.
func IsAgain(ctx context.Context) bool { return ctx.Value(againKey{}) != nil }

// answers reports whether the size of res is within the limit set by WithMaxAnswer.
func (r *request) answers(res *Result) bool {
	if !r.steps && len(res.PrevKVs) < 2 {
		return true // A single key and value always fit.
	}
	most := MaxAnswer(r.ctx)
	return most == 0 || res.Bytes() <= most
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
