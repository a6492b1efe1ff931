// Package peer is the network layer between the members of a cluster. storage/member sends through a [Transport], and
// receives through a [Handler]. For client connections, see gateway/internal/transport.
//
// The package carries four kinds of traffic, all as opaque bytes: raft messages, snapshots, calls and notices. A call
// is a request that gets a reply. A notice is a one-way status update, such as the sequencer's promise. Only the latest
// notice matters, so older ones may be dropped.
//
// Each member dials every other member twice. On the main connection, it sends the entries of all groups, and receives
// the replies to its calls. The control connection carries small messages that must not wait, such as heartbeats. Each
// snapshot gets an extra connection, so that it delays nothing else.
//
// If the link between two members is cut, all their traffic takes a detour through other members. So the callers of
// this package see no partial partitions: if A reaches B, and B reaches C, then A reaches C.
//
// A firewall may allow dialing in only one direction. The member that cannot dial then asks its peer to "call back",
// that is, to open the connection instead.
//
//	                    dialed by A
//	A: Send, Notify ──▶ outbox ─▶ writer ══ stream ══▶ reader ─▶ B: Handler.Raft, Notice
//	   Call ──────────▶                                       └▶ workers ─▶ Handler.Call
//	   reply ◀──────────────────── reader ◀══ stream ══ writer ◀─ outbox ◀───┘
//
// Each connection carries a gRPC stream, with TLS if the URL begins with https. Messages wait in a send queue, the
// outbox. The writer goroutine packs the waiting messages into one gRPC message of up to about a MiB. Such a batch is
// called a frame, and each message in it is called a record.
//
// # Files
//
//	transport.go   the Transport, its Config and Handler; the set of peers; Send, Notify and Call
//	peer.go        one other member: its URLs, and the loop that connects, runs the connection and reconnects
//	dial.go        dialing one URL, and watching the connection with pings
//	etcd.go        recognises etcd at a peer URL
//	accept.go      the gRPC server: TLS handshakes, the connection limit, and admitting a member
//	refusals.go    throttled logging of refused connections
//	greet.go       the greeting's messages, and their checks of version, cluster and member
//	release.go     refuses members that are older than the previous release
//	callback.go    connections that the other member opens on request
//	control.go     the control connection
//	tick.go        the periodic work, and the messages that share a frame
//
//	router.go      finding cut links and detours, with pulses
//	path.go        encoding of paths and pulses
//	relay.go       sending, passing on and receiving the traffic that takes a detour
//
//	session.go     a stream's reader and writer loops
//	outbox.go      a stream's send queue
//	frame.go       encoding of frames and records, and their size limits
//	codec.go       the pass-through gRPC codec
//
//	outbound.go    the calling end of a connection: making a call, canceling it, and delivering its reply
//	calls.go       the table of outgoing calls that await their replies
//	inbound.go     the serving end of a connection: dispatching records, limiting calls, and queuing replies
//	incoming.go    one incoming call, and its context
//	workers.go     the goroutine pool for incoming calls
//	call_batch.go  batched calls and replies (CallAsync, Answers), without a goroutine per call
//	ask.go         anonymous calls by URL, as from a joining member
//	snapshot.go    sending and receiving of snapshots
//
//	errors.go      errors and their wire format
//	metrics.go     metrics of connections, queues and snapshots; the format of IDs in labels and logs
//
// # Invariants
//
//  1. Send and Notify never block. A member that is stopped, slow or gone does not delay messages
//     to others. Messages that do not fit are dropped and counted.
//  2. Messages on one connection arrive in the order in which they were sent, at most once. A
//     member reads only one main connection per sender at a time. A new connection takes over
//     when the previous connection's reader has finished. Messages can overtake each other when a
//     detour begins or ends.
//  3. If a call fails with ErrNotSent or ErrBusy, the receiver never handles it. If a call fails
//     with ErrUnknown, the receiver may have handled it, or may handle it later.
//  4. A Handler gets a context with each call. That context ends when the caller gives up or becomes
//     unreachable.
//  5. All input is limited. Sizes are checked before reading, and there are limits on calls,
//     snapshots and connections.
//
// All methods of a Transport may be called concurrently; call Serve once. The methods of a Handler
// are called concurrently, unless noted.
//
// # The protocol
//
// This is the protocol between members. Change it only with a new version. Fixed-width numbers are
// big-endian. All other numbers are unsigned varints. Versions 3 and 4 have the same messages. Version 4
// only says that the member is newer than v0.4.0.
//
// The method pebbledash.Peer/Talk is a stream. After a greeting (see below), it carries frames:
//
//	frame    record ...
//	record   1 raft      group, length, payload
//	         2 notice    length, payload
//	         3 call      id, method byte, length, payload
//	         4 cancel    id
//	         5 reply     id, length, payload
//	         6 failure   id, class byte, code byte, length, message
//	         7 call back
//	         8 pulse         length, payload
//	         9 relayed       group, kind byte (1, 2 or 8), length, path, payload
//	        10 relayed call  id, method byte, length, path, payload
//	path     count byte, member IDs (8 bytes each) from the sender to the receiver
//
// The class byte gives the type of an error (see errors.go). The code byte is an error code that the Handler chooses.
//
// The dialing side sends records of kinds 1 to 4, 9 and 10, and the accepting side sends kinds 5 to 7. Every stream
// begins with a greeting. The dialing side sends a hello, and gets a welcome or a refusal:
//
//	hello    newest version byte, oldest version byte,
//	         cluster ID (8 bytes), sender ID (8 bytes), receiver ID (8 bytes),
//	         optional: length (2 bytes), description of the cluster's initial data (Config.FirstState)
//	welcome  0, version byte, cluster ID (8 bytes), member ID (8 bytes)
//	refusal  class byte (not 0), code byte, message
//
// Method Control is like Talk, and also carries the dialing side's pulses. A pulse is a byte
// that is 1 if the receiver's pulses arrive, followed by the sender's paths. A relayed pulse names the sender's process.
//
// Method Snapshot is a stream. After the greeting, each message from the sender begins with a byte for its kind:
//
//	1 header  begins the snapshot
//	2 chunk   carries a whole chunk of data, or the rest of a split chunk
//	3 end     ends the snapshot; the receiver then sends an answer (see below)
//	4 part    carries part of a chunk that continues in the next message
//	5 header  begins a snapshot that takes a detour; the header follows a path
//
// Method CallBack is the stream that B opens when A asks it to call back (record 7). After the greeting, A sends the
// full name of the method that it wants, such as Talk. The stream then continues as if A had dialed that method,
// starting with a new greeting.
//
// The methods Ask and Ping are unary. Ask takes a method byte and a payload, and returns an answer. Ping
// carries no data. An answer has one of two forms:
//
//	success  0, payload
//	error    class byte (not 0), code byte, message
package peer
