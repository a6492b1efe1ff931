// Package openfiles divides the process's limit of open files. Whatever opens more files or sockets as the load or the
// data grows takes its bound from the [Budget]. So no part can use up the descriptors that another part needs.
package openfiles
