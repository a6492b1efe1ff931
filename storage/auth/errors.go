package auth

import "errors"

// These errors come from authentication, from permission checks and from changes to users and roles. The gateway
// converts them to etcd's errors.
var (
	ErrRootUserNotExist     = errors.New("auth: root user does not exist")
	ErrRootRoleNotExist     = errors.New("auth: root user does not have root role")
	ErrUserAlreadyExist     = errors.New("auth: user already exists")
	ErrUserEmpty            = errors.New("auth: user name is empty")
	ErrUserNotFound         = errors.New("auth: user not found")
	ErrRoleAlreadyExist     = errors.New("auth: role already exists")
	ErrRoleNotFound         = errors.New("auth: role not found")
	ErrRoleEmpty            = errors.New("auth: role name is empty")
	ErrPermissionNotGiven   = errors.New("auth: the request does not specify a permission")
	ErrAuthFailed           = errors.New("auth: authentication failed, invalid user ID or password")
	ErrNoPasswordUser       = errors.New("auth: authentication failed, password was given for no password user")
	ErrPermissionDenied     = errors.New("auth: permission denied")
	ErrRoleNotGranted       = errors.New("auth: role is not granted to the user")
	ErrPermissionNotGranted = errors.New("auth: permission is not granted to the role")
	ErrAuthNotEnabled       = errors.New("auth: authentication is not enabled")
	ErrAuthOldRevision      = errors.New("auth: users or roles changed after the caller was authenticated")
	ErrInvalidAuthToken     = errors.New("auth: invalid auth token")
	ErrInvalidAuthMgmt      = errors.New("auth: this change to users or roles is not allowed")
	ErrVerifyOnly           = errors.New("auth: token signing attempted with verify-only key")
	ErrUnconfirmed          = errors.New("pebbledash: this password may have changed at the source of this copy; it is refused until it has been copied again")
	ErrOutdated             = errors.New("pebbledash: this copy admits nobody, because it cannot copy its source's current users; " +
		`see "pebbledash mirror status", or run "pebbledash migrate" again`)
)

// Errors in the configuration of tokens. Requests never return them.
var (
	errOptions     = errors.New("auth: invalid auth options")
	errMethod      = errors.New("auth: invalid auth signature method")
	errMissingKey  = errors.New("auth: missing key data")
	errKeyMismatch = errors.New("auth: public and private keys don't match")
)
