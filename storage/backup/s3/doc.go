// Package s3 stores a repository of backups in an S3 bucket, with minio-go. It implements backup.Store, and all methods
// may be called concurrently.
//
// It needs permission for these operations under the repository's prefix: GetObject, PutObject, DeleteObject,
// ListBucket, AbortMultipartUpload and, optionally, ListBucketMultipartUploads. Reads and lists must reflect completed
// writes, as they do in Amazon S3.
//
// # Files
//
//	bucket.go       Bucket: configuration, time limits, List, Remove and Clean
//	download.go     Get, which resumes an interrupted download
//	upload.go       Put, in one request or in parts
//	lock.go         locks, which are objects that expire unless they are renewed
//	credentials.go  the search for credentials in the environment, files and IAM roles
//	identity.go     which service issues a role's credentials, and which CAs verify it
//	xmlcheck.go     an HTTP transport that detects failures in responses with status 200
//
// # Invariants
//
//  1. Large objects are uploaded in parts, with one part in memory at a time. S3 verifies the MD5 of each part.
//  2. Requests have a time limit, and are retried with a backoff. An interrupted download is resumed, unless the
//     object was replaced.
//  3. Credentials never appear in error messages or in the repository's printed name.
//
// NB: the request that looks up the bucket's region is retried after a broken connection, but not after other network
// errors.
package s3
