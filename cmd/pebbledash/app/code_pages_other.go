//go:build !linux

package app

type program struct{}

func ownProgram() (program, error) { return program{}, nil }

func (program) releasePages() error { return nil }
