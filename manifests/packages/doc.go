// Command packages is the release tool. It builds a release for linux on amd64 and arm64: an archive, a .deb, an .rpm,
// a container image, a bill of materials, and their checksums. "make dist" runs it. For "make publish" it pushes the
// images and the Helm chart to a registry.
//
// The pebbledash binary is linked statically, so that it runs on any distribution and in an otherwise empty image. The
// command uses Go libraries to write the .deb, the .rpm and the image, so it does not need dpkg, rpm or a container
// engine. The same commit and tools always give the same files.
//
// This command is a Go module of its own, so that nothing else depends on those libraries.
package main
