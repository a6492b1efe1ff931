// Package auth contains etcd's users, roles and permissions.
//
// This data is stored in the auth table, which raft replicates. A [State] is an immutable copy of that table. So a
// method such as [State.AddUser] only validates a change, and returns the rows to write. The caller commits these rows
// through raft, and then calls [State.After] to get a new State. Nothing here waits, reads files or uses a network.
//
// A State has an auth revision, which counts its changes and is unrelated to the store's revision. An [Identity] is a
// user name and the auth revision at which the user was authenticated. It is derived from a token ([Tokens]) or from a
// certificate.
//
// # Files
//
//	state.go          State, User and Role: the table's rows, Load, and lookups
//	by_name.go        the sorted map that successive States share
//	change.go         the methods that validate a change and return the rows to write
//	check.go          Identity, the checks of a caller's access, and the password hash for a login
//	permission.go     Permission, and sets of key ranges
//	grants.go         the dates of grants, which limit how far back a user may read
//	etcd.go           conversion to and from the buckets of etcd's snapshot files
//	copy.go           what the destination of a migration does not know of its source's users
//	token.go          the Tokens interface, and the choice of an implementation by --auth-token
//	simple_tokens.go  --auth-token=simple: format, signing and verification
//	jwt_reload.go     replacing those keys when their files change
//	jwt.go            --auth-token=jwt: keys, signing and verification
//	token_cache.go    the cache of verified tokens, for both kinds
//	errors.go         the errors
//
// # Invariants
//
//  1. Every change of users, roles, permissions and passwords raises the auth revision by one. As in
//     etcd, disabling authentication also raises the auth revision, but enabling it does not.
//  2. An Identity is outdated once the auth revision rises. Requests that use that Identity to access keys then
//     fail with ErrAuthOldRevision. So do all other requests, unless the user is an administrator.
//  3. A token of any kind becomes invalid when its user is deleted, gets a new password, loses a role or gets the root
//     role. A simple token also does when authentication is disabled.
//  4. A right to read opens no version that was replaced or deleted before the right was granted, unless the user may
//     read everything. Older releases ignore the dates of grants, and drop those in a row that they rewrite.
//
// # Errors
//
// The gateway translates most errors to etcd's. The messages of ErrNoPasswordUser and ErrVerifyOnly reach clients
// unchanged, so they must match etcd's. These are the causes and their errors:
//
//	a change lacks a name or permission  ErrUserEmpty, ErrRoleEmpty, ErrPermissionNotGiven
//	something is missing                 ErrUserNotFound, ErrRoleNotFound, ErrRoleNotGranted,
//	                                     ErrPermissionNotGranted
//	something already exists             ErrUserAlreadyExist, ErrRoleAlreadyExist
//	enabling authentication without root ErrRootUserNotExist, ErrRootRoleNotExist
//	demoting root while auth is enabled  ErrInvalidAuthMgmt
//	granting an empty key range          ErrInvalidAuthMgmt
//	a request without a user             ErrUserEmpty
//	a failed permission check            ErrAuthOldRevision, ErrPermissionDenied
//	CheckAdmin for a deleted user        ErrUserNotFound
//	a copy that is out of date           ErrOutdated, ErrUnconfirmed
//
// State and all implementations of Tokens are safe for concurrent use.
package auth
