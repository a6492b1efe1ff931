// Package auth contains etcd's users, roles and permissions.
//
// A [State] holds the rows of one table (see [Load]), and never changes. A change is checked
// against a State, and returns the rows to write ([Write]). The caller replicates them and loads
// the table again. Nothing here waits, reads files or uses a network.
//
// An [Identity] is a user name and the revision of the State that authenticated the user. It is
// derived from a token ([Tokens]) or from a certificate.
//
// # Invariants
//
//  1. Every change of users, roles, permissions and passwords raises the revision by one. As in
//     etcd, enabling authentication does not, and disabling it does.
//  2. A check refuses an Identity of an older revision than the State's (ErrAuthOldRevision),
//     because its user may have changed.
//  3. A token is valid only while its user exists, the password is unchanged, and authentication
//     stays enabled.
//
// # Errors
//
// The errors have etcd's texts. If etcd has no gRPC code for an error, clients see this text.
//
//	a change that names nothing          ErrUserEmpty, ErrRoleEmpty, ErrPermissionNotGiven
//	something is missing                 ErrUserNotFound, ErrRoleNotFound, ErrRoleNotGranted,
//	                                     ErrPermissionNotGranted
//	something already exists             ErrUserAlreadyExist, ErrRoleAlreadyExist
//	authentication without root          ErrRootUserNotExist, ErrRootRoleNotExist
//	a change that takes root's rights
//	while authentication is on, or
//	grants no range                      ErrInvalidAuthMgmt
//	a check without a user               ErrUserEmpty
//	a check that fails                   ErrAuthOldRevision, ErrPermissionDenied
//	CheckAdmin for a deleted user        ErrUserNotFound
//
// A State and all Tokens may be used concurrently.
package auth
