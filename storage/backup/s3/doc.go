// Package s3 stores a repository of backups in an S3 bucket, with minio-go. It implements backup.Store, and all methods
// may be called concurrently.
//
// It needs permission for these operations under the repository's prefix: GetObject, PutObject, DeleteObject,
// ListBucket, AbortMultipartUpload and, optionally, ListBucketMultipartUploads. Reads and lists must reflect completed
// writes, as they do in Amazon S3.
//
// # Invariants
//
//  1. An upload holds one part in memory. The bucket checks the MD5 of each part.
//  2. Every request is retried with a backoff, and has a time limit. The exception is the lookup of the bucket's
//     region: it is retried at once after a broken connection, and not at all after other network errors. An
//     interrupted download is resumed.
//  3. Errors and names contain no credentials.
package s3
