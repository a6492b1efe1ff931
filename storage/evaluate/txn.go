package evaluate

import (
	"bytes"
	"cmp"
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// CompareTarget names the field that a Compare tests.
type CompareTarget int8

// The compare targets, numbered as in etcd.
const (
	CompareVersion CompareTarget = iota
	CompareCreate
	CompareMod
	CompareValue
	CompareLease
)

// CompareResult is the relation that a Compare tests for.
type CompareResult int8

// The comparison operators of a transaction's conditions, numbered as in etcd.
const (
	CompareEqual CompareResult = iota
	CompareGreater
	CompareLess
	CompareNotEqual
)

// Compare is one condition of a Txn. If End is set, the condition must hold for every key in the range.
//
// For a missing key or an empty range, the version, revisions and lease are 0, and every comparison of the value is
// false.
type Compare struct {
	Target   CompareTarget
	Result   CompareResult
	Key, End []byte
	// Number is compared with the key's version, revision or lease. Value is compared with the key's value.
	Number int64
	Value  []byte
}

// MaxTxnDepth limits the nesting of transactions, so that a request cannot exhaust the stack. Code that walks an
// unchecked transaction must stop at this depth.
const MaxTxnDepth = 128

// Txn runs its Success branch if every Compare holds, and its Failure branch otherwise. A branch may contain *Range,
// *Put, *DeleteRange and *Txn.
type Txn struct {
	Compare          []Compare
	Success, Failure []Op
}

// A transaction is evaluated in three passes, as in etcd:
//
//  1. Evaluate all comparisons, including nested ones, against the state before the transaction.
//  2. Check every op of the chosen branches, so that nothing can fail halfway.
//  3. Run the ops in order. Each op sees the changes of the earlier ones.

// branches is the outcome of a transaction's comparisons.
type branches struct {
	succeeded bool
	// nested has one element for each nested transaction in the chosen branch, in order.
	nested []branches
}

func (b *branches) ops(t *Txn) []Op {
	if b.succeeded {
		return t.Success
	}
	return t.Failure
}

func decide(t *Txn, holds func(*Compare) (bool, error)) (branches, error) {
	b := branches{succeeded: true}
	for i := range t.Compare {
		ok, err := holds(&t.Compare[i])
		if err != nil {
			return b, err
		}
		if !ok {
			b.succeeded = false
			break
		}
	}
	for _, op := range b.ops(t) {
		if nested, ok := op.(*Txn); ok {
			n, err := decide(nested, holds)
			if err != nil {
				return b, err
			}
			b.nested = append(b.nested, n)
		}
	}
	return b, nil
}

// appendOps appends the ops of the chosen branch to dst. It flattens nested transactions.
func (b *branches) appendOps(t *Txn, dst []Op) []Op {
	nested := b.nested
	for _, op := range b.ops(t) {
		if t, ok := op.(*Txn); ok {
			dst = nested[0].appendOps(t, dst)
			nested = nested[1:]
			continue
		}
		dst = append(dst, op)
	}
	return dst
}

func (r *request) txn(t *Txn, res *Result) error {
	b, err := decide(t, r.holds)
	if err != nil {
		return err
	}
	if err := r.checkTxn(t, &b); err != nil {
		return err
	}
	if r.s.limits.MaxListedKeys > 0 && DeletesRanges(t) {
		r.ops = b.appendOps(t, nil)
		if err := r.countFirst(); err != nil {
			return err
		}
	}
	if err := r.runTxn(t, &b, res); err != nil {
		return err
	}
	res.Revision = r.currentRevision()
	return nil
}

// holds reports whether the comparison c is true. Most comparisons need only the metadata of one key.
func (r *request) holds(c *Compare) (bool, error) {
	if len(c.End) == 0 && c.Target != CompareValue {
		h, _, err := r.s.w.head(c.Key)
		return err == nil && satisfies(compareHead(h, c), c.Result), err
	}
	return holds(r.scanContext(), &r.s.w, c)
}

func (r *request) checkTxn(t *Txn, b *branches) error {
	nested := b.nested
	for _, op := range b.ops(t) {
		var err error
		switch op := op.(type) {
		case *Put:
			err = r.checkPut(op)
		case *Range:
			err = r.checkRange(op)
		case *Txn:
			err = r.checkTxn(op, &nested[0])
			nested = nested[1:]
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *request) runTxn(t *Txn, b *branches, res *Result) error {
	ops := b.ops(t)
	nested := b.nested
	res.Succeeded = b.succeeded
	res.Responses = make([]Result, len(ops))
	for i, op := range ops {
		var err error
		switch op := op.(type) {
		case *Put:
			err = r.put(op, &res.Responses[i])
		case *DeleteRange:
			err = r.deleteRange(op, &res.Responses[i])
		case *Range:
			err = r.readRange(op, &res.Responses[i])
		case *Txn:
			err = r.runTxn(op, &nested[0], &res.Responses[i])
			nested = nested[1:]
		}
		if err != nil {
			return err
		}
		if err := r.answer.grow(r.ctx, res.Responses[i].ownBytes()); err != nil {
			return err
		}
	}
	return nil
}

// holds reports whether the comparison c is true in src.
func holds(ctx context.Context, src source, c *Compare) (bool, error) {
	if len(c.End) == 0 {
		kv, err := getKey(ctx, src, c.Key, c.Target != CompareValue)
		if err != nil || kv == nil {
			return err == nil && holdsIfMissing(c), err
		}
		return satisfies(compareKV(kv, c), c.Result), checkContextIfLarge(ctx, kv)
	}
	cur, err := src.scan(ctx, mvcc.SpanOf(c.Key, c.End))
	if err != nil {
		return false, err
	}
	defer func() { _ = cur.Close() }()
	found := false
	for cur.Next() {
		found = true
		kv, err := readKV(ctx, cur, c.Target != CompareValue)
		if err != nil {
			return false, err
		}
		if !satisfies(compareKV(kv, c), c.Result) {
			return false, nil
		}
	}
	if err := cur.Err(); err != nil || found {
		return found && err == nil, err
	}
	return holdsIfMissing(c), nil
}

// holdsIfMissing reports whether c is true for a missing key or an empty range.
func holdsIfMissing(c *Compare) bool {
	return c.Target != CompareValue && satisfies(compareHead(mvcc.Head{}, c), c.Result)
}

func compareKV(kv *mvccpb.KeyValue, c *Compare) int {
	if c.Target == CompareValue {
		return bytes.Compare(kv.Value, c.Value)
	}
	return compareHead(mvcc.Head{
		Mod: kv.ModRevision, Create: kv.CreateRevision, Version: kv.Version, Lease: kv.Lease,
	}, c)
}

func compareHead(h mvcc.Head, c *Compare) int {
	switch c.Target {
	case CompareVersion:
		return cmp.Compare(h.Version, c.Number)
	case CompareCreate:
		return cmp.Compare(h.Create, c.Number)
	case CompareMod:
		return cmp.Compare(h.Mod, c.Number)
	case CompareLease:
		return cmp.Compare(h.Lease, c.Number)
	case CompareValue:
	}
	return 0
}

func satisfies(order int, want CompareResult) bool {
	switch want {
	case CompareEqual:
		return order == 0
	case CompareNotEqual:
		return order != 0
	case CompareGreater:
		return order > 0
	case CompareLess:
		return order < 0
	}
	return true
}

// ReadTxn answers a read-only transaction at revision head. It has the same requirements as Read.
func ReadTxn(ctx context.Context, state Reader, head int64, t *Txn) (Result, error) {
	src := revisionView{state, head}
	b, err := decide(t, func(c *Compare) (bool, error) { return holds(ctx, src, c) })
	if err != nil {
		return Result{}, err
	}
	var res Result
	if err := readTxn(ctx, state, head, t, &b, &res, new(answerSize), new(footprint)); err != nil {
		return Result{}, err
	}
	return res, nil
}

func readTxn(ctx context.Context, state Reader, head int64, t *Txn, b *branches, res *Result, size *answerSize, used *footprint) error {
	ops := b.ops(t)
	nested := b.nested
	*res = Result{Revision: head, Succeeded: b.succeeded, Responses: make([]Result, len(ops))}
	for i, op := range ops {
		var err error
		switch op := op.(type) {
		case *Range:
			if err := checkRange(op, head, state.Compacted()); err != nil {
				return err
			}
			res.Responses[i], err = read(ctx, state, head, op, used)
		case *Txn:
			err = readTxn(ctx, state, head, op, &nested[0], &res.Responses[i], size, used)
			nested = nested[1:]
		}
		if err != nil {
			return err
		}
		if err := size.grow(ctx, res.Responses[i].ownBytes()); err != nil {
			return err
		}
	}
	return nil
}
