package faults

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unique"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

type (
	item    = keystate.Item
	event   = keystate.Event
	verdict = keystate.Verdict
)

const everything = keystate.Everything

// itemHandle refers to an interned key-value pair. Interning saves memory, because many responses contain the same
// pair.
type itemHandle = unique.Handle[item]

func internItem(kv *mvccpb.KeyValue) itemHandle { return unique.Make(keystate.ItemOf(kv)) }

func internItems(kvs []*mvccpb.KeyValue) []itemHandle {
	all := make([]itemHandle, 0, len(kvs))
	for _, kv := range kvs {
		all = append(all, internItem(kv))
	}
	return all
}

// eventHandle is an interned event.
type eventHandle = unique.Handle[event]

func internEvent(e *mvccpb.Event) eventHandle { return unique.Make(keystate.EventOf(e)) }

func formatEvent(e eventHandle) string { return e.Value().String() }

// verb is the kind of a step.
type verb int

const (
	put verb = iota
	remove
	get
)

// step is a part of a request.
type step struct {
	verb     verb
	key, end string // a put has no end
	value    string // only for a put
	lease    int64  // only for a put
	prev     bool   // if set, a put or a removal returns the previous values
	rev      int64  // only for a get outside a transaction; 0 is the current revision
	limit    int64  // only for a get; 0 is no limit
}

func (s step) String() string {
	what := s.key
	if s.end != "" {
		what = fmt.Sprintf("[%q, %q)", s.key, s.end)
	}
	switch s.verb {
	case put:
		what += "=" + keystate.Brief(s.value)
		if s.lease != 0 {
			what += fmt.Sprintf("/lease%d", s.lease)
		}
		return "put " + what
	case remove:
		return "remove " + what
	default:
		if s.rev != 0 {
			what += fmt.Sprintf(" at %d", s.rev)
		}
		if s.limit != 0 {
			what += fmt.Sprintf(" limit %d", s.limit)
		}
		return "get " + what
	}
}

// A guard is a condition that the key's mod revision equals mod. If mod is 0, the key must not exist.
type guard struct {
	key string
	mod int64
}

// request is a client's request. A plain put, get or removal is treated as a transaction of one step.
type request struct {
	txn       bool // sent as a transaction
	guards    []guard
	then      []step
	otherwise []step

	serializable bool // only for a plain get

	grant  bool  // the request is a lease grant
	revoke int64 // if not 0, the request revokes this lease
}

// puts reports whether either branch of the request contains a put.
func (q *request) puts() bool {
	return slices.ContainsFunc(append(q.then[:len(q.then):len(q.then)], q.otherwise...), func(s step) bool { return s.verb == put })
}

func (q *request) String() string {
	switch {
	case q.grant:
		return "grant"
	case q.revoke != 0:
		return fmt.Sprintf("revoke %x", q.revoke)
	case !q.txn:
		if q.serializable {
			return "serializable " + q.then[0].String()
		}
		return q.then[0].String()
	}
	var b strings.Builder
	b.WriteString("txn if{")
	for i, g := range q.guards {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s@%d", g.key, g.mod)
	}
	fmt.Fprintf(&b, "} then%v else%v", q.then, q.otherwise)
	return b.String()
}

// A stepResult is the response to one step of a request. If the step is a put or a removal, stepResult.items holds the
// previous values.
type stepResult struct {
	items []itemHandle
	count int64 // number of keys found or removed
	more  bool
}

func (r stepResult) equal(o stepResult) bool {
	return r.count == o.count && r.more == o.more && slices.Equal(r.items, o.items)
}

func (r stepResult) String() string {
	items := make([]item, 0, len(r.items))
	for _, i := range r.items {
		items = append(items, i.Value())
	}
	s := fmt.Sprintf("%d", r.count)
	if r.more {
		s += " more"
	}
	return fmt.Sprintf("%s %v", s, items)
}

// answer is the server's response.
type answer struct {
	rev       int64 // the revision in the header
	succeeded bool  // true if all guards were satisfied, or there were none
	parts     []stepResult
	lease     int64 // the ID of a granted lease
}

// outcome is the client's knowledge of whether its request took effect.
type outcome int

const (
	// unknown means that the request failed, but may have taken effect or may still do so.
	unknown outcome = iota
	// answered means that the request was executed, and its response describes the result.
	answered
	// refused means that the request had no effect, and never will.
	refused
)

// op is a request and its outcome. Its id is in every value that it puts.
type op struct {
	request
	answer
	id      int64
	client  string
	outcome outcome
	failure string // the error, if there was no answer

	// sentAt is when the request was sent, in monotonic time since the start of the session.
	sentAt time.Duration
	// returnedAt is when the outcome became known, on the same clock as sentAt.
	returnedAt time.Duration

	// createdRev is the revision that the request created, as determined from the cluster's events. It is 0 if the
	// request created none.
	createdRev int64
}

func (o *op) String() string {
	s := fmt.Sprintf("#%d of %s {%v} at %v..%v", o.id, o.client, &o.request, o.sentAt, o.returnedAt)
	switch o.outcome {
	case answered:
		return fmt.Sprintf("%s, answered at revision %d", s, o.rev)
	case refused:
		return fmt.Sprintf("%s, refused: %s", s, o.failure)
	default:
		return fmt.Sprintf("%s, unknown: %s", s, o.failure)
	}
}

// provesChange reports whether the response proves that the request created a revision. It returns false for a lease
// revocation, whose response does not show whether any keys were deleted.
func (o *op) provesChange() bool {
	if o.outcome != answered || o.grant || o.revoke != 0 {
		return false
	}
	for i, s := range o.branch(o.succeeded) {
		if s.verb == put || s.verb == remove && o.parts[i].count > 0 {
			return true
		}
	}
	return false
}

// branch returns the steps that run, depending on whether the guards held.
func (q *request) branch(succeeded bool) []step {
	if succeeded {
		return q.then
	}
	return q.otherwise
}

// valueOf returns a value that contains an op's ID. idIn extracts the ID.
func valueOf(id int64, filler string) string { return fmt.Sprintf("%d|%s", id, filler) }

func idIn(value string) int64 {
	var id int64
	if _, err := fmt.Sscanf(value, "%d|", &id); err != nil {
		return 0
	}
	return id
}
