package evaluate

// Config configures an [Evaluator] or a [MultiGroup]. Optional functions may be nil.
type Config struct {
	Leases Leases
	// MinTTL is the minimum TTL of a lease, in seconds.
	MinTTL int64
	// CurrentRevision returns the greatest revision that clients may see. This field may be nil if there is only one
	// group.
	CurrentRevision func() int64
	// Compacted returns the revision of the latest compaction. If the field is nil, the revision is read from the
	// state.
	//
	// NB: Compacted must report a compaction as soon as core applies it, without waiting for the other groups.
	// Otherwise the evaluator could accept a second compaction at a lower revision, and replicas would fail to apply
	// it.
	Compacted func() int64
	// Migrating reports whether the applied state shows a running migration. If so, ordinary writes are refused.
	Migrating func() bool
	// CheckVersion returns ErrRecordsChanged if the applied state holds a newer version of the given table. This field
	// may be nil if no request carries a [TableVersion].
	CheckVersion func(TableVersion) error
	// Limits returns the current limits on how much one request may change. It is called once per batch of requests.
	Limits func() Limits
	// Panicked is called when the evaluation of a request panics.
	Panicked func(op Op, cause any, stack []byte)
	// Time returns the current time in Unix milliseconds, or 0 if the format level does not allow timestamps.
	Time func() int64

	// Next hands out the next revision. It is called once for each request that changes a key, when
	// the request can no longer fail.
	Next func() int64
	// NextAt is like Next, but the caller chooses the revision, which must exceed all earlier ones. A migration uses it
	// to keep the source cluster's revisions. This field is set only for a [MultiGroup].
	NextAt func(revision int64)
	// OnYield is a callback for urgent tasks. The evaluator calls it periodically during a long evaluation. The
	// callback must not call the evaluator.
	OnYield func()
}

// Limits holds the upper bounds on the changes of one request.
type Limits struct {
	// Bytes limits the size of the changes. A request that exceeds it fails with TooLarge.
	Bytes    int
	TooLarge error
	// MaxListedKeys is the maximum number of deleted keys that a request may list in its log entry, or 0 for no limit.
	// A larger delete becomes a bulk delete.
	MaxListedKeys int
	// MarksImports is set if log entries may carry [mvcc.Effects.Imported].
	MarksImports bool
}
