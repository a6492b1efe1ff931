// Package memory divides a fixed amount of memory among the requests of a member. The gateway and its transport use it.
//
// A request has a [Claim] on the [Budget]. The size of an answer is rarely known in advance, so the claim grows while the
// answer is built. If it cannot grow, the request drops its work, waits for a larger claim, and runs again.
//
// Each claim has one of four kinds, and each kind has a ceiling:
//
//	kind     for                                                 ceiling
//	small    one object, or the buffers of one stream            the whole budget, and a quarter whatever the others hold
//	large    other answers                                       three quarters, together with the next two kinds
//	spare    reading ahead, and small claims of slow readers     a half
//	request  a request that arrives or runs                      the whole budget, together with large and spare
//
// kube-apiserver's answers and events are small claims. The last kind is a [Request]. Resources share it fairly.
// A large request arrives as an [Upload], which waits while its resource holds much. So does one that decoding makes large.
//
// Claims are estimates. So the gateway also measures the memory in use ([Usage]), and tells the Budget the [Pressure]. Near
// the limit all ceilings fall, and then only small claims and the requests of resources that hold little are granted.
//
// # Invariants
//
//  1. A claim that waits holds nothing. So claims cannot deadlock, provided that a waiting request holds no seat.
//  2. A claim that fits never waits, even if older ones do. Those that wait are tried in order, the small ones first.
//     A crowd of them notices the end of a request up to crowdDelay late.
//     Among watches, a connection gets one small claim before any gets a second, and those of slow readers come last.
//  3. A slow reader holds no small claim for long while another waits. Its claim becomes spare, or its call ends
//     ([Claim.Lag]).
//  4. The small claims of one [Client] take at most a quarter of the budget, and those of watches leave an eighth free.
//  5. Up to [FreeBytes], a claim costs nothing, never fails, and takes no lock.
//  6. Only [Claim.Force] and [Claim.Resize] pass a ceiling at will. They account for memory that exists already.
//  7. The small claims of a resource that holds little pass the ceilings and rule 4 (light.go).
//  8. An upload that is admitted waits for no more memory. One that waits holds nothing that an admission needs.
//
// All methods may be called concurrently, except that a claim has only one wait at a time, and that a Request
// belongs to one goroutine at a time.
package memory
