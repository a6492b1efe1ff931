// Package dial connects a command to a member, as etcdctl does. It takes the first endpoint that
// answers, and logs in if a user is given. A [Login] sends the user's token with each call, and renews
// it when it expires.
//
// The package also recognises the errors of unreachable members and learners. [Within] limits the wait for a stream.
// gateway/migrate makes its own connections, but uses Login and Within.
//
// [First] may be called concurrently.
package dial
