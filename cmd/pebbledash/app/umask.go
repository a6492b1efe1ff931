package app

import (
	"syscall"

	"github.com/pebbledash/pebbledash/storage/member"
)

// setPrivateUmask makes new files, including Pebble's, accessible only to their owner.
//
// NB: the server opens its listeners first, so that the operator's umask controls access to Unix sockets.
func setPrivateUmask() { syscall.Umask(member.OthersMode) }
