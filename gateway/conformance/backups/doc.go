// Package backups tests "pebbledash backup follow" and restores to a moment, with a real S3 server.
// It also provides helpers for the backup tests of the packages kube and operations.
//
// The server is SeaweedFS, on loopback: weed from PATH, or the one that install.sh puts into the cache.
// Tests that need it are skipped without it. Every command gets credentials and an endpoint, so none
// contacts Amazon or a metadata service.
package backups
