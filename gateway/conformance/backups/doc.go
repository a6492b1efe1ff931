// Package backups tests "pebbledash backup follow" and restores to a moment, with a real S3 server.
// It also has the helpers with which the packages kube and operations do so.
//
// The server is SeaweedFS, on loopback: weed from PATH, or the one that install.sh puts into the cache.
// Tests that need it are skipped without it. Every command gets credentials and an endpoint, so none
// asks Amazon or a metadata service.
package backups
