// Package historysvc implements the History and Purge services. Package gateway creates and registers the servers.
//
// All methods may be called concurrently.
package historysvc
