package member_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// hookReader is a Reader that calls a function once its first Scan has begun. Comparisons use Scan.
type hookReader struct {
	evaluate.Reader
	afterScan *func()
}

func (r hookReader) Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error) {
	cursor, err := r.Reader.Scan(ctx, span, rev)
	if hook := *r.afterScan; hook != nil {
		*r.afterScan = nil
		hook()
	}
	return cursor, err
}

// TestCompactionOvertakesTransaction checks that a transaction's comparison and branch see the same state, even if a
// compaction runs between them.
func TestCompactionOvertakesTransaction(t *testing.T) {
	var afterScan func()
	m := start(t, engine.NewMem(), nil, func(cfg *member.Config) {
		cfg.WrapReader = func(r evaluate.Reader) evaluate.Reader { return hookReader{r, &afterScan} }
	})
	defer func() { require.NoError(t, m.Close()) }()
	k := []byte("k")
	put := func() { do(t, m, &evaluate.Put{Key: k}) }
	put()
	put()
	once := &evaluate.Txn{
		Compare: []evaluate.Compare{{Target: evaluate.CompareMod, Key: k, Number: 3}},
		Success: []evaluate.Op{&evaluate.Range{Key: k, Revision: 2}},
	}

	// Run these writes after the transaction's comparison and before its branch. They change the compared key, and
	// compact away the revision that the branch reads.
	afterScan = func() {
		put()
		do(t, m, &evaluate.Compact{Revision: 3})
	}
	res, err := m.Read(t.Context(), once, false, evaluate.TableVersion{})
	require.NoError(t, err)
	require.False(t, res.Succeeded)
	require.EqualValues(t, 4, res.Revision)

	// This time, leave the key unchanged during the transaction. The success branch then runs, and fails because it
	// reads the compacted revision 2.
	put()
	once.Compare[0].Number = 5
	afterScan = func() { do(t, m, &evaluate.Compact{Revision: 5}) }
	_, err = m.Read(t.Context(), once, false, evaluate.TableVersion{})
	require.ErrorIs(t, err, mvcc.ErrCompacted)
}
