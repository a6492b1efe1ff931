// Package auth contains etcd's users, roles and permissions.
//
// A [State] holds the rows of one table (see [Load]), and never changes. A method such as [State.AddUser] checks a
// change against the State, and returns the rows to write ([Write]). The caller replicates these rows and loads the
// table again. Nothing here waits, reads files or uses a network.
//
// A State has an auth revision, which counts its changes and is unrelated to the store's revision. An [Identity] is a
// user name and the auth revision at which the user was authenticated. It is derived from a token ([Tokens]) or from a
// certificate.
//
// # Invariants
//
//  1. Every change of users, roles, permissions and passwords raises the auth revision by one. As in
//     etcd, disabling authentication also raises the auth revision, but enabling it does not.
//  2. If an Identity has an older auth revision than the State, its user may have changed. For such an
//     Identity, permission checks on keys fail with ErrAuthOldRevision.
//  3. A simple token is valid only while its user exists, the password is unchanged, and authentication
//     stays enabled.
//
// # Errors
//
// The errors have etcd's texts. The texts matter: if etcd has no gRPC code for an error, clients see the error's text
// unchanged.
//
//	a change lacks a name or permission  ErrUserEmpty, ErrRoleEmpty, ErrPermissionNotGiven
//	something is missing                 ErrUserNotFound, ErrRoleNotFound, ErrRoleNotGranted,
//	                                     ErrPermissionNotGranted
//	something already exists             ErrUserAlreadyExist, ErrRoleAlreadyExist
//	enabling authentication without root ErrRootUserNotExist, ErrRootRoleNotExist
//	removing root's rights while
//	authentication is on                 ErrInvalidAuthMgmt
//	granting an empty key range          ErrInvalidAuthMgmt
//	a check without a user               ErrUserEmpty
//	a check that fails                   ErrAuthOldRevision, ErrPermissionDenied
//	CheckAdmin for a deleted user        ErrUserNotFound
//
// State and all implementations of Tokens are safe for concurrent use.
package auth
