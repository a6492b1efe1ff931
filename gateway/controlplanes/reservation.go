package controlplanes

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// ErrFull means that a control plane's quota has no room for a write.
var ErrFull = errors.New("the control plane has reached its quota")

// AmpleFactor is how many writes of one size must fit a quota for such a write to need no [Reservation].
const AmpleFactor = 1024

// Admits reports whether a write of the given size is far from the quota of each control plane in which it may put a
// key. Any other write must call [Meter.Reserve]. Admits does not block.
func (m *Meter) Admits(op evaluate.Op, bytes int64) bool {
	return !m.hasQuotas() || m.tightAccount(op, bytes) == nil
}

// CountRefusal counts a write that a control plane's quota has refused.
func (m *Meter) CountRefusal(op evaluate.Op, bytes int64) {
	if a := m.tightAccount(op, bytes); a != nil {
		a.refused.Add(1)
	}
}

// tightAccount returns the account with the least room among those that might lack room for a write, or nil.
func (m *Meter) tightAccount(op evaluate.Op, bytes int64) (tightest *account) {
	switch op := op.(type) {
	case *evaluate.Put:
		if a := m.accountOf(op.Key); a != nil && a.quotaBytes.Load() > 0 && (op.IgnoreValue || a.roomBytes() < AmpleFactor*bytes) {
			return a
		}
	case *evaluate.Txn:
		for _, branch := range [...][]evaluate.Op{op.Success, op.Failure} {
			for _, inner := range branch {
				if a := m.tightAccount(inner, bytes); a != nil && (tightest == nil || a.roomBytes() < tightest.roomBytes()) {
					tightest = a
				}
			}
		}
	}
	return tightest
}

func (a *account) roomBytes() int64 { return a.quotaBytes.Load() - a.reservedBytes.Load() - a.bytes() }

// A Reservation holds room for a write in flight.
type Reservation struct {
	// UsesHeadroom is set if the write takes a control plane beyond its quota.
	UsesHeadroom bool
	charges      charges
}

// Release ends the reservation. Call it once, when the write has ended.
func (r Reservation) Release() {
	for a, c := range r.charges {
		a.reservedBytes.Add(-c.bytes)
	}
}

// ValueFunc returns the current value of a key, or nil.
type ValueFunc = func(key []byte) ([]byte, error)

// Reserve holds room for all that a write may store, or returns [ErrFull]. It calls valueOf for puts that keep their
// key's value.
func (m *Meter) Reserve(op evaluate.Op, valueOf ValueFunc) (Reservation, error) {
	r := Reservation{charges: charges{}}
	if err := m.addCharges(r.charges, []evaluate.Op{op}, nil, valueOf); err != nil {
		return Reservation{}, err
	}
	// Reserve only what fits, so that a storm of refused writes takes no room from others.
	m.reserveMu.Lock()
	defer m.reserveMu.Unlock()
	for a, c := range r.charges {
		bytes := a.reservedBytes.Load() + a.bytes() + c.bytes
		if !a.fits(bytes, c.headroom) {
			return Reservation{}, ErrFull
		}
		r.UsesHeadroom = r.UsesHeadroom || !a.fits(bytes, noHeadroom)
	}
	for a, c := range r.charges {
		a.reservedBytes.Add(c.bytes)
	}
	return r, nil
}

// charge sums up the puts of a write in one control plane.
type charge struct {
	bytes int64
	// headroom is the least of its puts.
	headroom headroom
}

type charges map[*account]charge

func (all charges) add(a *account, c charge) {
	if old, ok := all[a]; ok {
		c = charge{old.bytes + c.bytes, min(old.headroom, c.headroom)}
	}
	all[a] = c
}

// addCharges adds the charges for operations that run only if the given comparisons hold.
func (m *Meter) addCharges(to charges, ops []evaluate.Op, conditions []evaluate.Compare, valueOf ValueFunc) (err error) {
	for _, op := range ops {
		switch op := op.(type) {
		case *evaluate.Put:
			a := m.accountOf(op.Key)
			value := op.Value
			if a == nil {
				continue
			}
			if op.IgnoreValue {
				if value, err = valueOf(op.Key); err != nil {
					return err
				}
			}
			to.add(a, charge{mvcc.ApproximateBytes(op.Key, value), m.headroomOf(op.Key, value, provesExistence(conditions, op.Key))})
		case *evaluate.Txn:
			success := charges{}
			failure := charges{}
			if err := cmp.Or(m.addCharges(success, op.Success, op.Compare, valueOf), m.addCharges(failure, op.Failure, nil, valueOf)); err != nil {
				return err
			}
			for a, c := range success {
				to.add(a, c)
			}
			for a, c := range failure { // Only one branch runs.
				to.add(a, charge{max(0, c.bytes-success[a].bytes), c.headroom})
			}
		}
	}
	return nil
}

// provesExistence reports whether the comparisons include the one with which kube-apiserver updates a key.
func provesExistence(conditions []evaluate.Compare, key []byte) bool {
	return slices.ContainsFunc(conditions, func(c evaluate.Compare) bool {
		return c.Target == evaluate.CompareMod && c.Result == evaluate.CompareEqual && c.Number > 0 && len(c.End) == 0 && bytes.Equal(c.Key, key)
	})
}
