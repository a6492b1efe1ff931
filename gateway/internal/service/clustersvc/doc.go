// Package clustersvc implements the Cluster service, which lists and changes the members. Package gateway creates and
// registers the server.
//
// All methods may be called concurrently.
package clustersvc
