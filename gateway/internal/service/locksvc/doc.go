// Package locksvc implements the Lock and Election services, as clients of their own server. Package gateway creates
// and registers the servers.
//
// All methods may be called concurrently.
package locksvc
