package backupcmd

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A Source holds the flags that say what "pebbledash restore" restores.
type Source struct {
	flags      backupRestoreFlags
	repository *connect.RepositoryFlags
	environ    []string
	skipHash   bool
}

// AddSource registers the flags with cmd.
func AddSource(cmd *cobra.Command, environ []string, version string) *Source {
	s := &Source{repository: connect.AddRepositoryFlags(cmd, environ), environ: environ}
	s.flags.version = version
	s.flags.scratch = connect.AddScratchFlag(cmd)
	fs := cmd.Flags()
	fs.Lookup("repository").Usage = strings.Replace(fs.Lookup("repository").Usage, "Required.", "Required with --at.", 1)
	fs.StringVar(&s.flags.at, "at", "", "Restore this moment of the repository: "+historyclient.MomentHelp+". \"now\" means its newest moment.")
	fs.StringVar(&s.flags.line, "line", "", "Backup line to restore from, if more than one might be meant.")
	fs.BoolVar(&s.skipHash, "skip-hash-check", false, "Do not check the hash at the end of SNAPSHOT.")
	return s
}

// Restore restores the snapshot at path, or else the moment, as the member with the given flags.
func (s *Source) Restore(cmd *cobra.Command, path string, c *options.CompletedConfig, to *member.Succession) error {
	f := &s.flags
	f.succession = to
	f.dataDir = c.DataDir
	f.peerURLs = strings.Join(options.Strings(c.AdvertisePeerURLs), ",")
	if path == "" {
		return f.run(cmd, s.environ, s.repository, nil)
	}
	f.resourceGroups = c.ResourceGroups
	f.etcdPrefix = c.EtcdPrefix
	return restore(cmd, &f.restoreFlags, s.skipHash, c.HasPrefixFlag(), path)
}
