// Package calls holds only tests. They trace which functions of this module a member runs during one put, and check
// that the calls listed in docs/architecture.md occur, in that order.
package calls
