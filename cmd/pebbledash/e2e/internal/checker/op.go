package checker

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

// ItemHandle refers to an interned key-value pair. Interning saves memory, because many responses contain the same
// pair.
type ItemHandle = unique.Handle[item]

func internItem(kv *mvccpb.KeyValue) ItemHandle { return unique.Make(keystate.ItemOf(kv)) }

func internItems(kvs []*mvccpb.KeyValue) []ItemHandle {
	all := make([]ItemHandle, 0, len(kvs))
	for _, kv := range kvs {
		all = append(all, internItem(kv))
	}
	return all
}

// eventHandle is an interned event.
type eventHandle = unique.Handle[event]

func internEvent(e *mvccpb.Event) eventHandle { return unique.Make(keystate.EventOf(e)) }

func formatEvent(e eventHandle) string { return e.Value().String() }

// Verb is the kind of a step.
type Verb int

// The kinds of steps.
const (
	Put Verb = iota
	Delete
	Get
)

// Step is a part of a request.
type Step struct {
	Verb     Verb
	Key, End string // a put has no end
	Value    string // only for a put
	Lease    int64  // only for a put
	Prev     bool   // if set, a put or a removal returns the previous values
	Rev      int64  // only for a get outside a transaction; 0 is the current revision
	Limit    int64  // only for a get; 0 is no limit
}

func (s Step) String() string {
	what := s.Key
	if s.End != "" {
		what = fmt.Sprintf("[%q, %q)", s.Key, s.End)
	}
	switch s.Verb {
	case Put:
		what += "=" + keystate.Brief(s.Value)
		if s.Lease != 0 {
			what += fmt.Sprintf("/lease%d", s.Lease)
		}
		return "put " + what
	case Delete:
		return "remove " + what
	default:
		if s.Rev != 0 {
			what += fmt.Sprintf(" at %d", s.Rev)
		}
		if s.Limit != 0 {
			what += fmt.Sprintf(" limit %d", s.Limit)
		}
		return "get " + what
	}
}

// A Guard is a condition that the key's mod revision equals Mod. If Mod is 0, the key must not exist.
type Guard struct {
	Key string
	Mod int64
}

// Request is a client's request. A plain put, get or removal is treated as a transaction of one step.
type Request struct {
	Txn    bool // sent as a transaction
	Guards []Guard
	Then   []Step
	Else   []Step

	Serializable bool // only for a plain get

	// Grant, if not 0, makes the request the grant of a lease with this TTL.
	Grant time.Duration
	// Revoke, if not 0, makes the request the revocation of this lease.
	Revoke int64
}

// puts reports whether either branch of the request contains a put.
func (q *Request) puts() bool {
	return slices.ContainsFunc(slices.Concat(q.Then, q.Else), func(s Step) bool { return s.Verb == Put })
}

func (q *Request) String() string {
	switch {
	case q.Grant != 0:
		return "grant"
	case q.Revoke != 0:
		return fmt.Sprintf("revoke %x", q.Revoke)
	case !q.Txn:
		if q.Serializable {
			return "serializable " + q.Then[0].String()
		}
		return q.Then[0].String()
	}
	var b strings.Builder
	b.WriteString("txn if{")
	for i, g := range q.Guards {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s@%d", g.Key, g.Mod)
	}
	fmt.Fprintf(&b, "} then%v else%v", q.Then, q.Else)
	return b.String()
}

// A StepResult is the response to one step of a request. If the step is a put or a removal, Items holds the
// previous values.
type StepResult struct {
	Items []ItemHandle
	Count int64 // number of keys found or removed
	More  bool
}

func (r StepResult) equal(o StepResult) bool {
	return r.Count == o.Count && r.More == o.More && slices.Equal(r.Items, o.Items)
}

func (r StepResult) String() string {
	items := make([]item, 0, len(r.Items))
	for _, i := range r.Items {
		items = append(items, i.Value())
	}
	s := fmt.Sprintf("%d", r.Count)
	if r.More {
		s += " more"
	}
	return fmt.Sprintf("%s %v", s, items)
}

// Answer is the server's response.
type Answer struct {
	Rev       int64 // the revision in the header
	Succeeded bool  // true if all guards were satisfied, or there were none
	Parts     []StepResult
	Lease     int64 // the ID of a granted lease
}

// Outcome is the client's knowledge of whether its request took effect.
type Outcome int

const (
	// Unknown means that the request failed, but may have taken effect or may still do so.
	Unknown Outcome = iota
	// Answered means that the request was executed, and its response describes the result.
	Answered
	// Refused means that the request had no effect, and never will.
	Refused
)

// Op is a request and its outcome. Its ID is in every value that it puts.
type Op struct {
	Request
	Answer
	ID      int64
	Client  string
	Outcome Outcome
	Failure string // the error, if there was no answer

	// SentAt is when the request was sent, in monotonic time since the start of the session.
	SentAt time.Duration
	// ReturnedAt is when the outcome became known, on the same clock as SentAt.
	ReturnedAt time.Duration

	// createdRev is the revision that the request created, as determined from the cluster's events. It is 0 if the
	// request created none.
	createdRev int64
	// isExpiry is set if no client has sent the op: it stands for the end of a lease's TTL. See judge.expiries.
	isExpiry bool
}

func (o *Op) String() string {
	if o.isExpiry {
		return fmt.Sprintf("the expiry of lease %x, which is due at %v", o.Revoke, o.SentAt)
	}
	s := fmt.Sprintf("#%d of %s {%v} at %v..%v", o.ID, o.Client, &o.Request, o.SentAt, o.ReturnedAt)
	switch o.Outcome {
	case Answered:
		return fmt.Sprintf("%s, answered at revision %d", s, o.Rev)
	case Refused:
		return fmt.Sprintf("%s, refused: %s", s, o.Failure)
	default:
		return fmt.Sprintf("%s, unknown: %s", s, o.Failure)
	}
}

// ProvesChange reports whether the response proves that the request created a revision. It returns false for a lease
// revocation, whose response does not show whether any keys were deleted.
func (o *Op) ProvesChange() bool {
	if o.Outcome != Answered || o.Grant != 0 || o.Revoke != 0 {
		return false
	}
	for i, s := range o.Branch(o.Succeeded) {
		if s.Verb == Put || (s.Verb == Delete && o.Parts[i].Count > 0) {
			return true
		}
	}
	return false
}

// Branch returns the steps that run, depending on whether the guards held.
func (q *Request) Branch(succeeded bool) []Step {
	if succeeded {
		return q.Then
	}
	return q.Else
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
