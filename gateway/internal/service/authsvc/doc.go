// Package authsvc implements the Auth service, which manages users and roles. Package gateway creates and registers the
// server.
//
// All methods may be called concurrently.
package authsvc
