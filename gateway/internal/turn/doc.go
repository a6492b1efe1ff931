// Package turn lets costly calls run a few at a time, so that their memory does not grow with their number. Reads of the
// history, searches, the operators' API and the console use it.
//
// # Invariants
//
//  1. Calls get their turns in the order of their arrival. A call waits as long as its caller does, unless MaxWaiting others
//     wait already.
//  2. A call claims its memory only when it has its turn. So a waiting call holds nothing.
//  3. The memory of a turn covers all that the call does ([HasMemory]). So no call waits for memory while it holds some.
//  4. A slow reader holds no turn. Unsent answers have a bound of their own ([Queue.Answer]).
//  5. A linearizable read waits for a leader before its turn ([Queue.AwaitLeader]). It asks again in its turn only if that
//     revision has been compacted meanwhile, or if it names a time and the store has been migrated.
//
// A [Queue] may be used concurrently.
package turn
