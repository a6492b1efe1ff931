// Package watchsvc implements the Watch service. It takes events from gateway/watchcache, and sends them to clients: see
// [9] in gateway/doc.go. Package gateway creates and registers the [Server], and kvsvc calls [ResourceWatches].
//
// # Files
//
//	server.go            the Server: construction, shutdown, and the handler of a stream
//	stream.go            the loop of one stream: it receives requests, and creates and ends watches
//	permission.go        the end of a stream whose user has lost a right
//	watch.go             the state of one watch
//	send.go              grouping of events into responses; sending of these responses
//	large.go             sending of very large revisions with bounded memory
//	memory.go            the memory of the events that wait for a client
//	shares.go            the admission of streams and watches, by client
//	pressure.go          what happens near the memory limit: watches pause, and streams end
//	encode.go            encoding of events and responses; splitting of responses into fragments
//	progress.go          sending of progress notifications, periodic and requested ones
//	resource_watches.go  requests for progress on behalf of kube-apiserver's reads
//	compaction.go        requests for progress that keep quiet watches ahead of compactions
//
// # Invariants
//
//  1. A watch gets its events in order, and each once. The events of a revision are in one response, unless the watch
//     accepts fragments.
//  2. A progress notification follows all of the watch's events up to its revision.
//  3. A client that does not read delays neither the store nor the hub. Its stream holds a claim on the memory for
//     requests, or else only a few KiB. A stream that waits for memory holds no events.
//  4. While half of the memory is free, no stream or watch is refused. A client with few streams is never refused.
//  5. Once the member has applied the end of a right, its watches get no more events.
//
// # Concurrency
//
// All exported methods may be called concurrently. A stream's state belongs to the goroutine of its handler. Other
// goroutines only set its atomic fields, and wake it.
package watchsvc
