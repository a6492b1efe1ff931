// Command packages builds a release for linux on amd64 and arm64: an archive, a .deb, an .rpm, a container image, a
// bill of materials, and their checksums. "make dist" runs it.
//
// The pebbledash binary is linked statically, so that it runs on any distribution and in an otherwise empty image. Go
// libraries write the packages and images, so dpkg, rpm and a container engine are not needed. The same commit and
// tools always give the same files.
//
// This command is a Go module of its own, so that nothing else depends on those libraries.
package main
