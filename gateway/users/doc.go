// Package users identifies the caller of a request and checks its permissions. It also logs users in, and writes
// changes of users and roles. storage/auth defines users, roles and tokens; package gateway serves etcd's Auth service
// with this package, and translates its errors to gRPC.
//
// A request is checked against the users and roles that this member has applied, which may be stale. So the request
// tells the store which version of the auth table was used (member.TableVersion). If a newer version exists, the store
// refuses the request, and this package repeats the check ([Authority.Write]).
//
// # Invariants
//
//  1. Every member enforces an acknowledged revocation of access on all later writes and linearizable reads of keys.
//     This holds even for a member that does not know yet that authentication is on. Snapshots, backups, history and
//     search check the permission again before they send data ([Caller.Recheck]). So they never send data that was
//     written after the revocation.
//  2. A revocation does not stop a write that has already passed its check. As in etcd, a revocation does
//     not end watches either.
//  3. If users and roles cannot be read, no caller has any permission. Requests that need only an identity
//     ([Authenticated]), such as Status and MemberList, are still served. Running requests fail at their
//     next [Caller.Recheck].
//  4. While authentication is off, a check allocates nothing and reads no metadata.
//
// All methods may be called concurrently.
package users
