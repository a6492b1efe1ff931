package watchsvc

import (
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

const (
	// autoWatchID is the watch ID that a client sends to let the server choose the ID.
	autoWatchID = 0
	// noWatchID marks a response that is not for one particular watch.
	noWatchID = -1
)

// These are etcd's reasons for refusing a watch. They have no error code.
const (
	reasonEmptyRange  = "mvcc: watcher range is empty"
	reasonDuplicateID = "mvcc: duplicate watch ID provided on the WatchStream"
)

// watch holds the state of one watch. A stream can carry many watches.
type watch struct {
	id       int64
	watcher  *watchcache.Watcher
	prevKV   bool
	fragment bool
	// key and end are the watched range.
	key, end []byte
	// since is the revision at which the caller's right to the range began, or 0.
	since int64
	// bytes is the watch's part of its stream's share.
	bytes int
	// quiet is set if no events were sent since the last tick of the progress ticker.
	quiet    bool
	progress watchProgress
}
