package crash_test

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

type (
	item    = keystate.Item
	event   = keystate.Event
	verdict = keystate.Verdict
)

const everything = keystate.Everything

func itemsOf(kvs []*mvccpb.KeyValue) []item {
	items := make([]item, 0, len(kvs))
	for _, kv := range kvs {
		items = append(items, keystate.ItemOf(kv))
	}
	return items
}

// step is a part of a write: a put, or the removal of a key or of a range.
type step struct {
	remove   bool
	key, end string // end is empty for one key
	value    string
	lease    int64
}

// guard is the comparison of a Kubernetes transaction: the mod revision of key must equal mod. If mod is 0, the
// key must not exist.
type guard struct {
	key string
	mod int64
}

// op is a write and its outcome.
type op struct {
	id        string // the prefix of every value that the op writes
	serverRun int    // index of the server run that the op was sent to
	guard     *guard
	steps     []step
	// revoke is the ID of a lease to revoke. If it is set, guard and steps are empty.
	revoke int64

	// maxSeen is the highest revision that any client had seen before the op was sent.
	maxSeen int64
	// seenIn describes the response or watcher that reported maxSeen.
	seenIn string

	outcome   outcome
	rev       int64    // the revision in the response's header
	prevItems [][]item // for each step, the previous values that the response reported
	found     []item   // the key's state, if the guard did not hold
}

type outcome int

const (
	unanswered outcome = iota
	applied
	refused // the guard was not satisfied
)

// changed reports whether the response proves that the op created a revision. The response to a lease revocation never
// proves this.
func (o *op) changed() bool {
	if o.outcome != applied {
		return false
	}
	for i, s := range o.steps {
		if !s.remove || len(o.prevItems[i]) > 0 {
			return true
		}
	}
	return false
}

func (o *op) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s{", o.id)
	if o.guard != nil {
		fmt.Fprintf(&b, "if mod(%s)=%d: ", o.guard.key, o.guard.mod)
	}
	for i, s := range o.steps {
		if i > 0 {
			b.WriteString(", ")
		}
		switch {
		case s.remove && s.end != "":
			fmt.Fprintf(&b, "del [%s, %s)", s.key, s.end)
		case s.remove:
			fmt.Fprintf(&b, "del %s", s.key)
		default:
			fmt.Fprintf(&b, "put %s", s.key)
		}
		if s.lease != 0 {
			fmt.Fprintf(&b, " lease %d", s.lease)
		}
	}
	if o.revoke != 0 {
		fmt.Fprintf(&b, "revoke %d", o.revoke)
	}
	b.WriteString("}")
	switch o.outcome {
	case unanswered:
		b.WriteString(" (not answered)")
	case applied:
		fmt.Fprintf(&b, " (acknowledged at %d)", o.rev)
	case refused:
		fmt.Fprintf(&b, " (refused at %d)", o.rev)
	}
	return b.String()
}

// idSeparator separates the two parts of a value: the ID of the op that wrote it, and the filler that follows.
const idSeparator = "|"

// idIn is the id of the op that wrote a value.
func idIn(value string) string {
	id, _, _ := strings.Cut(value, idSeparator)
	return id
}

// readResult is the result of a range request at a revision.
type readResult struct {
	desc     string // describes the request
	key, end string
	rev      int64
	items    []item
}
