// Package connect has the flags with which subcommands reach members and backup repositories. It loads certificates
// with pkg/pemfile, because gateway/dial reads no files.
package connect
