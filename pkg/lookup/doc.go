// Package lookup keeps slow name servers from failing connections that have short timeouts.
//
// If the first name server is dead, each lookup takes 5 s. Go cancels a lookup with the connection that needs it, so an
// attempt of 2 s would never succeed. A [Resolver] lets the lookup finish, and the next attempt uses its answer. A
// caller that makes only one attempt calls [Resolver.Await] before its timeout begins.
//
//	resolver.go  the Resolver, and when it uses an earlier answer
//	dial.go      connections, and timeouts that leave out the lookup
//
// # Invariants
//
//  1. While the name servers answer quickly, each call gets a new answer.
//  2. No answer is used for longer than a minute.
//
// All methods may be called concurrently.
package lookup
