// Package searchsvc implements the Search service. Package gateway creates and registers the server.
//
// All methods may be called concurrently.
package searchsvc
