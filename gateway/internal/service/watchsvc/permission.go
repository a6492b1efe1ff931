package watchsvc

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

// errRightEnded has the code with which etcd's clients open a new stream. They log in again for it, and resume the watches
// that are still permitted. The others are refused with the usual error. Cancelling a single watch would not do: the
// stream's token cannot be replaced, and etcd's client does not report the reason of a cancellation.
var errRightEnded = status.Error(codes.Unavailable, "pebbledash: the user's password, roles or permissions have changed; log in and watch again")

// errEarlierDeletion means that a watch has reached a deletion from before its right. The event would name a key of the
// earlier owner, and without it a client that has seen the key would keep it. So the watch must end.
var errEarlierDeletion = errors.New("watchsvc: a deletion precedes the right to watch it")

// cancelBefore ends w as if the revisions before the given one were compacted.
func (ws *watchStream) cancelBefore(w *watch, revision int64) error {
	ws.events.Remove(w.watcher)
	return ws.cancelCompacted(w, revision)
}

// setCaller remembers the users and roles with which the stream's watches were checked, and awaits their next change.
func (ws *watchStream) setCaller(by users.Caller) {
	ws.stopAwaitingUsers()
	ws.caller = by
	if by.State.Version() > 0 { // Without users, spare the memory. The stream then learns of them at its next event.
		ws.stopAwait = context.AfterFunc(ws.server.Users.UntilChange(), ws.wake)
	}
}

func (ws *watchStream) stopAwaitingUsers() {
	if ws.stopAwait != nil {
		ws.stopAwait()
	}
}

// recheck fails if a change of users or roles has ended the stream's token, or the permission for one of its watches.
func (ws *watchStream) recheck() error {
	if !ws.caller.IsOutdated() {
		return nil
	}
	by, err := ws.caller.Refreshed()
	if err != nil {
		return errRightEnded
	}
	for _, w := range ws.watches {
		// A later date means that the right may have lapsed since the last check, so the pending events may be another's.
		since := by.ReadableSince(w.key, w.end)
		if !by.MayRead(w.key, w.end) || (since > w.since && ws.caller.State.Enabled()) {
			return errRightEnded
		}
		w.since = since
	}
	ws.setCaller(by)
	return nil
}
