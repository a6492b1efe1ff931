// Package memory divides a fixed amount of memory among the requests of a member. The gateway and its transport use it.
//
// A request has a [Claim] on the [Budget]. The size of an answer is rarely known in advance, so the claim grows while the
// answer is built. If it cannot grow, the request drops its work, waits for a larger claim, and runs again.
//
// A claim is small if it has the size of one object, or of the buffers of one stream. kube-apiserver's claims are small.
//
// # Invariants
//
//  1. A claim that waits holds nothing. So claims cannot deadlock, provided that a waiting request holds no seat.
//  2. Large claims get at most three quarters of the budget. Small claims can always get a quarter, and never wait behind
//     large ones.
//  3. Waiting claims of one kind are served in order. A new claim does not overtake them.
//  4. Up to [FreeBytes], a claim costs nothing, never fails, and takes no lock.
//  5. Only [Claim.Force] and [Claim.Receive] overdraw the budget. They account for memory that cannot wait.
//
// All methods may be called concurrently, except that one goroutine at a time may wait for a claim.
package memory
