// Package planesvc implements the ControlPlanes and Quotas services. Package gateway creates and registers the servers.
//
// All methods may be called concurrently.
package planesvc
