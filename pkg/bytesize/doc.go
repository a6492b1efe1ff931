// Package bytesize parses and formats numbers of bytes. Output that stands beside that of etcd's tools or of kubectl
// uses their notation.
package bytesize
