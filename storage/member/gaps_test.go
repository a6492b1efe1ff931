package member_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// hookContext is a context that calls fn whenever it is asked for a value other than the request's memory. The evaluator asks
// after each step of a transaction, for the size limit of the answer. So a test can use fn to run code there.
type hookContext struct {
	context.Context
	fn func()
}

// Value implements context.Context.
func (b hookContext) Value(key any) any {
	if key != (evaluate.MemoryKey{}) {
		b.fn()
	}
	return b.Context.Value(key)
}

// TestNoRevisionIsMissing checks that a failed transaction leaves no gap in the revisions. The transaction puts
// a key, and then fails because its answer is too long. While it runs, another group accepts a write.
func TestNoRevisionIsMissing(t *testing.T) { simulate(t, testNoRevisionIsMissing) }

func testNoRevisionIsMissing(t *testing.T) {
	leader := newCluster(t, 1, nil).leader()
	first := leader.put("/registry/pods/p", strings.Repeat("v", 2000))
	var others []int64
	var errs []error
	other := &evaluate.Put{Key: []byte("/registry/events/e")}
	failing := func(keys ...string) {
		txn := &evaluate.Txn{}
		for _, key := range keys {
			txn.Success = append(txn.Success, &evaluate.Put{Key: []byte(key)})
		}
		txn.Success = append(txn.Success, &evaluate.Range{Key: []byte("/registry/pods/"), End: []byte("/registry/pods0")})
		ctx := hookContext{evaluate.WithMaxAnswer(t.Context(), 1000), func() {
			res, err := leader.Do(t.Context(), other, evaluate.TableVersion{})
			others = append(others, res.Revision)
			errs = append(errs, err)
		}}
		_, err := leader.Do(ctx, txn, evaluate.TableVersion{})
		require.ErrorIs(t, err, evaluate.ErrAnswerTooLong)
	}
	failing("/registry/pods/x")
	failing("/registry/pods/x", "/registry/leases/x") // over several groups
	require.NoError(t, errors.Join(errs...))
	others = append(others, leader.put("/registry/pods/x", "v"))
	for i, rev := range others {
		require.Equal(t, first+1+int64(i), rev)
	}
}
