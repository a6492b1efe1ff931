// Package bytesize formats numbers of bytes for people. Output that stands beside that of etcd's tools or of kubectl
// uses their notation.
package bytesize
