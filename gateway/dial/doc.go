// Package dial connects a command to a member, as etcdctl does. It takes the first endpoint that
// answers, and logs in if a user is given.
//
// It has no state, and [First] may be called concurrently.
package dial
