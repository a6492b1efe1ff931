package cli

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/gateway/migrate"
)

// parseLocal implements [connect.Parser]. It skips unknown flags, because the server may be etcd or a later release.
func parseLocal(m *connect.Member) error {
	m.Flags = pflag.NewFlagSet("", pflag.ContinueOnError)
	m.Flags.ParseErrorsAllowlist.UnknownFlags = true
	m.Flags.SetOutput(io.Discard)
	if m.Kind == connect.KindMirror {
		return parseLocalMirror(m)
	}
	m.Options = options.New()
	addSections(m.Flags, m.Options)
	err := m.Flags.Parse(options.DoubleDash(m.Flags, m.Manifest.Args))
	if err == nil {
		_, err = options.ApplyEnv(m.Flags, m.Manifest.Environ)
	}
	if path := m.Options.Global.ConfigFile; err == nil && path != "" {
		err = parseLocalFile(m, m.Abs(path))
	}
	m.Options.HostAddress = hostAddress
	m.Options.Complete(m.Flags.Changed)
	m.LocatePaths()
	return err
}

// parseLocalFile replaces the member's settings with those of its configuration file.
func parseLocalFile(m *connect.Member, path string) error {
	content, err := connect.ReadTrusted(path)
	if err != nil {
		return err
	}
	m.Options = options.New()
	m.Flags = pflag.NewFlagSet("", pflag.ContinueOnError)
	addSections(m.Flags, m.Options)
	_, err = m.Options.ApplyFile(m.Flags, content)
	return err
}

// parseLocalMirror gives a mirror the same defaults as at its start.
func parseLocalMirror(m *connect.Member) error {
	var f mirrorFlags
	f.add(m.Flags)
	m.Options = f.member
	err := m.Flags.Parse(options.DoubleDash(m.Flags, m.Manifest.Args))
	if err == nil {
		_, err = f.applyEnv(m.Manifest.Environ)
	}
	m.LocatePaths()
	if err != nil {
		return err
	}
	if f.member.Member.DataDir == "" {
		return errors.New("the mirror has no --data-dir on this machine")
	}
	dir, err := migrate.ReadDirInfo(f.member.Member.DataDir)
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	m.IsEarlier = dir.IsEarlier
	m.IsPromoted = dir.IsPromoted
	if err := f.defaultSource(false); err != nil {
		return err
	}
	_, err = f.defaultListeners(dir)
	return err
}
