package historysvc

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A TooEarlyError refuses a read of a period that ends before the caller's right begins.
type TooEarlyError struct{ Since int64 }

func (e TooEarlyError) Error() string {
	return fmt.Sprintf("your right to read this history begins at revision %d; older versions may be an earlier owner's, "+
		"so ask a user who may read everything", e.Since)
}

// GRPCStatus lets the error pass as a gRPC status.
func (e TooEarlyError) GRPCStatus() *status.Status {
	return status.New(codes.PermissionDenied, "pebbledash: "+e.Error())
}

var errBeginsTooEarly = errors.New("historysvc: the period begins before the caller's right")

// VersionsSince is like store.Versions, but reads nothing that was replaced or deleted up to the revision since. The head
// keeps the requested period, so the caller must pass it to [Restrict].
func VersionsSince(
	ctx context.Context, store Store, since int64, r *member.VersionsRequest,
	begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error,
) error {
	// Only the store can turn times into revisions, so begin with the period as it was requested.
	var requested member.VersionsHead
	err := store.Versions(ctx, r, func(h *member.VersionsHead) error {
		if h.From < since {
			requested = *h
			return errBeginsTooEarly
		}
		return begin(h)
	}, emit)
	if !errors.Is(err, errBeginsTooEarly) {
		return err
	}
	rest := *r
	rest.From = member.Moment{Revision: since}
	rest.To = member.Moment{Revision: max(since, requested.To)}
	if requested.To >= since {
		return store.Versions(ctx, &rest, func(h *member.VersionsHead) error {
			head := *h // The store goes on reading with h.
			head.From = requested.From
			return begin(&head)
		}, emit)
	}
	if len(r.End) > 0 || since > requested.Revision {
		return TooEarlyError{since}
	}
	// The version with which the right began may be older than the right. A link names it by its own revision.
	var first *member.PastVersion
	err = store.Versions(ctx, &rest, func(*member.VersionsHead) error { return nil }, func(v *member.PastVersion) error {
		first = v
		return nil
	})
	if err == nil && (first == nil || first.Rev.Main > requested.To) {
		err = TooEarlyError{since}
	}
	if err == nil {
		err = begin(&requested)
	}
	if err == nil {
		err = emit(first)
	}
	return err
}

// Restrict makes the history in h begin at the revision since, if both the period and the history begin earlier. It reports
// whether they do. Clients then treat the period as they treat one that the history has forgotten.
func Restrict(h *member.VersionsHead, since int64) bool {
	switch {
	case h.From >= since:
		return false
	case since > h.Since:
		h.Since = since
		h.SinceTime = time.Time{}
	case len(h.Gaps) == 0 || since <= h.Start:
		return false
	}
	h.Start = since
	h.StartTime = time.Time{}
	return true
}

// AuthorsFor limits find, which may be nil, to the changes that were made while the caller had its right.
func AuthorsFor(by users.Caller, find historyclient.AuthorsFunc) historyclient.AuthorsFunc {
	if find == nil {
		return nil
	}
	return func(prev, v *historypb.Version) []*historypb.Author {
		if v.Revision <= by.ReadableSince(v.Key, nil) {
			return nil
		}
		return find(prev, v)
	}
}
