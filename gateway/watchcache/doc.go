// Package watchcache keeps recent events in memory and delivers them to watchers. It also caches the objects of
// resources that clients list often. It is step [8] of the request path in gateway/doc.go.
//
// The storage layer calls [Hub.Publish], and the Watch service (watchsvc) calls [Stream.Next]. Read requests pass through
// [Hub.CachingReader].
//
//	applier ── Publish ──> resources           each resource's event buffer and objects
//	                         v
//	                       window              the recent events of all keys
//	                         │ the Hub's goroutine reads each new event once
//	                         v
//	                       spans               one log for all watchers of the same keys
//	                         │ wakes the streams of idle watchers
//	                         v
//	                       stream ── Next ──> gateway
//	                         ^
//	                         │ events for lagging watchers
//	                       the window, a buffer or the store, tried in this order
//
// A span is a watched key or range. A watcher that is up to date joins its span: it becomes a cursor into the span's
// log. All watchers share each [Event], so a slow client pins no memory except the last result of Next. The caller
// bounds that with [Stream.LimitChunks], [Stream.CountChunks] and [Stream.PutBack].
//
// The hub copies no value. The event, the cached object and the next event's previous value share the buffer that the
// store has published, and the gateway sends a large value from there. That buffer holds one key and its value, so each
// cache pins only what it counts.
//
// A watcher is in one of three states:
//
//   - idle: the watcher has received everything in its span's log.
//   - queued: the span's log has events that the watcher has not received yet.
//   - behind: the watcher needs events that its span's log does not have. This happens, for example, if the watcher
//     is slow or starts in the past. It reads the missing events from the window, its resource's event buffer or the
//     store. When it has caught up, it joins its span.
//
// # Files
//
//	hub.go             the Hub and its Config: start, close, publication, and watchers that join or leave spans
//	preload.go         the latest events, read from the store at startup
//	fanout.go          the Hub's goroutine, which appends events to spans and wakes their watchers
//	event.go           an event, which all watchers share
//	window.go          the recent batches of events, in a linked list of sections, and their lookup by key
//	span.go            a watched key or range, with its log and its idle watchers
//	span_index.go      the lookup of spans by key
//	watcher.go         a watch's options, and its watcher's state
//	stream.go          a stream: adding and removing watchers, and the next delivery
//	chunk.go           the size of a delivery, the counting of its memory, and turns to read the store
//	catchup.go         reads for watchers that are behind
//	progress.go        progress notifications, and the waking of streams that wait for a revision
//	previous.go        previous values for PrevKv: their memory limit, and reads from the store
//	previous_ahead.go  concurrent reads of previous values for a watcher that has many events to send
//	previous_values.go the cache of the values that will be previous values next
//	bulk.go            bulk deletes, whose events are loaded on demand
//	large_revision.go  chunked delivery of revisions too large for memory, with or without PrevKv
//
//	caching_reader.go  reads that try the cache before the store
//	resources.go       the caches of all resources: lookup, new events, loading and eviction
//	sweep.go           the removal of the caches of unused resources
//	event_buffer.go    the recent events of one resource
//	objects.go         the current keys and values of one resource
//	cursor.go          iteration over cached objects at a revision
//	memory_limit.go    the memory limit for recent events, which grows with the store
//	metrics.go         metrics of the hub and of each resource
//
// # Invariants
//
// A revision passes three watermarks, in this order:
//
//	window.published  its events are in the window
//	Hub.appendedRev   its events are in the spans' logs
//	Hub.fannedOutRev  its watchers have been notified
//
// The following always holds:
//
//  1. The window holds every event with a revision above window.start, up to window.published.
//     It stores the events in batches, and never splits a revision between batches. For a bulk delete, the window
//     may hold the ranges of the deleted keys instead of the events (bulk.go).
//  2. A span's log has no gaps: after its oldest event, it holds every event of the span
//     up to revision Hub.appendedRev. It grows by whole revisions.
//  3. A watcher joins a span only after catching up to revision Hub.appendedRev, so it misses no event. It joins under
//     Hub.mu, starts at the end of the span's log, and skips any events that it has already received.
//  4. The hub first queues all watchers with undelivered events up to revision R, and then sets Hub.fannedOutRev to R.
//     So if a stream reads R from Hub.fannedOutRev and then finds a watcher idle, that watcher has received everything
//     up to R.
//  5. Next reports revision R as progress only after it has delivered all events up to R. R is never lower than a
//     revision that the stream has already sent to its client.
//  6. Publish never waits for a client. It waits only for short look-ups in the window or in an event buffer, for
//     updates of cached objects, and for [Hub.Sweep].
//  7. An event buffer holds every event of its resource with a revision above eventBuffer.startRev, up to
//     window.published, in order. An event is added to its buffer before it is published. A resource's cached objects
//     are read from the store once. They are then kept current by applying the buffer's events in order, without gaps.
//
// # Concurrency
//
// Publish, Restored and Start may be called concurrently, but calls of Publish must be in revision order. A [Stream]
// belongs to one goroutine, but any goroutine may call Notify. The events that a Stream returns are shared and
// read-only.
package watchcache
