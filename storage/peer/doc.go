// Package peer carries bytes between the members of a cluster: raft messages of all groups, calls
// and their replies, notices, and snapshots. A notice is a message that supersedes all earlier
// notices. This package does not interpret the bytes. storage/member sends them through a
// Transport and receives them through a Handler. For client connections, see gateway/transport.
//
// Each member dials every other member, so each pair of members has two connections. A member sends
// its messages, and receives the replies to its calls, over the connection that it dialed. All
// groups share that connection. A snapshot has a connection of its own, so that it delays nothing
// else. If member A cannot dial member B, A asks B to call back. The request travels over the
// connection that B has dialed.
//
//	                    dialed by A
//	A: Send, Notify ──▶ outbox ─▶ writer ══ stream ══▶ reader ─▶ B: Handler.Raft, Notice
//	   Call ──────────▶                                       └▶ workers ─▶ Handler.Call
//	   reply ◀──────────────────── reader ◀══ stream ══ writer ◀─ outbox ◀───┘
//
// A stream carries frames. Each message, call or reply is a record in a frame. A frame holds all records that were
// queued when the writer ran, up to about a MiB. The streams run over gRPC, with TLS if the URL begins with https.
//
// # Files
//
//	transport.go            the Transport, its configuration, and the Handler interface
//	peer.go, dial.go        outgoing connections: dialing, pings and reconnection
//	accept.go, refusals.go  incoming connections, and throttled logging of refusals
//	greet.go                the greeting, which checks version, cluster and member
//	callback.go             connections that the other member opens on request
//	session.go, outbox.go   a stream's reader, writer and send queue
//	frame.go, codec.go      encoding of frames and records; the pass-through gRPC codec
//	calls.go                outgoing calls that await their replies
//	workers.go              the goroutine pool for incoming calls
//	call_batch.go           batched calls and replies, which bypass that pool
//	ask.go                  anonymous calls by URL, as from a joining member
//	snapshot.go             sending and receiving of snapshots
//	errors.go               errors and their wire format
//	metrics.go              metrics of connections, queues and snapshots
//
// # Invariants
//
//  1. Send and Notify never block. A member that is stopped, slow or gone does not delay messages
//     to others. Messages that do not fit are dropped and counted.
//  2. Messages on one connection arrive in the order in which they were sent, at most once. A
//     member reads only one incoming connection per sender at a time. A new connection replaces the
//     old one once the old one's reader has finished.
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
// big-endian. All other numbers are unsigned varints.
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
//	         7 call back (since version 2)
//
// The dialing side sends records of kinds 1 to 4, and the accepting side sends kinds 5 to 7. Every stream
// begins with a greeting. The dialing side sends a hello, and gets a welcome or a refusal:
//
//	hello    newest and oldest version: a byte each; cluster, sender, receiver:
//	         8 bytes each; optionally Config.FirstState, after 2 bytes of length
//	welcome  0, version byte, cluster, member: 8 bytes each
//	refusal  class byte (not 0), code byte, message
//
// Method Snapshot is a stream. After the greeting, the sender sends messages of kinds 1 to 4, and the receiver
// sends the final answer:
//
//	1 header    2 chunk    3 end    4 part    answer
//
// A long chunk is split into several messages. The last message has kind 2 (chunk), and the others have kind 4 (part).
//
// Method CallBack is a stream that is opened in response to record 7. After the greeting, the accepting side
// sends the full method name of Talk or Snapshot. The stream then continues as that method, with a new
// greeting and with the roles swapped.
//
// The methods Ask and Ping are unary. Ask takes a method byte and a payload, and returns an answer. Ping
// carries no data. An answer has one of two forms:
//
//	success  0, payload
//	error    class byte (not 0), code byte, message
package peer
