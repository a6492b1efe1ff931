// Package dial connects a command to a member, as etcdctl does. It takes the first endpoint that
// answers, and logs in if a user is given. A [Login] sends the user's token with each call, and renews
// it when it expires.
//
// The package also recognises errors that mean that a member is unreachable or is a learner. [Within] limits the time
// for opening a stream. If a connection fails, an [Advisor] names the TLS flags that the command lacks. gateway/migrate
// makes its own connections, but uses Login, Within and Advisor.
//
// [First] and [One] may be called concurrently.
package dial
