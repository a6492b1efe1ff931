// Package backups tests "pebbledash backup follow" and point-in-time restores, with a real S3 server. It also provides
// helpers for the backup tests in e2e/kube and e2e/operations.
//
// The S3 server is SeaweedFS, on loopback. The tests use its program "weed" from PATH, or the copy that install.sh
// installs. Tests that need SeaweedFS are skipped if it is missing. Every command gets a local endpoint, and the EC2
// metadata service is disabled or faked. So no command contacts Amazon. A mock in memory stands in for buckets that archive
// objects, are write-once, or deny reads of missing objects.
package backups
