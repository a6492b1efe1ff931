// Package users identifies the caller of a request and checks its permissions. It also handles logins, and stores
// changes to users and roles. Package storage/auth defines users, roles and tokens. Package gateway builds etcd's Auth
// service on this package.
//
// Users and roles are stored in the auth table. A member checks requests against its own copy of this table, which may
// be stale. So each request tells the store which version of the table was used. If that version is
// outdated, the store refuses the request, and this package checks again with the latest table ([Authority.Write]).
//
// # Files
//
//	authority.go  caching and changing users and roles; retrying reads and writes after a stale permission check
//	caller.go     identification of a gRPC caller by token or certificate, and Caller.Recheck
//	http.go       identification of an HTTP caller, and whether the caller may see stored values
//	logins.go     the cache of HTTP password logins
//	password.go   password hashes, logins, and the secret for tokens
//	planes.go     the control planes that a caller may read or owns
//	rules.go      the permissions that ranges, writes, leases and streams need
//
// # Invariants
//
//  1. Once the revocation of a permission is acknowledged, it applies to all later writes and linearizable reads of
//     keys. This holds on every member, even on a lagging member that still believes that authentication is off. Long
//     requests (watches, snapshots, backups, history and search) check the permission again before they send data
//     ([Caller.Recheck]). Other requests first catch up with the cluster, if it can be reached ([Authority.Check]), or
//     check again after their own linearizable call ([Caller.CheckAgain]). Only serializable reads, watches and lease
//     renewals go by what the member has applied. Status and a serializable MemberList are such reads.
//  2. A revocation need not stop a write that has already passed its check.
//  3. If the auth table is unreadable, all permissions are denied, and running requests fail at their next
//     [Caller.Recheck]. Requests that need a login but no permission, such as Status and MemberList, keep working.
//  4. While authentication is off, a check allocates nothing and reads no metadata.
//  5. Every read of old versions is limited by [Caller.ReadableSince].
//  6. While the users are a copy that is known to be out of date, no caller is identified, except [DespiteOutdated].
//
// All methods may be called concurrently.
package users
