// Package clustersvc implements the Cluster service, which lists and changes the members, and the Repairs and Checkup services.
// Package gateway creates and registers the servers.
//
// All methods may be called concurrently.
package clustersvc
