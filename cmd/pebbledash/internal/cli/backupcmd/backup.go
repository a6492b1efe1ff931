package backupcmd

import (
	"errors"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// NewBackup returns the command "backup".
func NewBackup(environ []string, version string) *cobra.Command {
	cmd := subcommand.New("backup", "Back up a cluster to a directory or an S3 bucket, and restore any moment")
	cmd.Long = `Keeps backups of a running cluster in a repository: a directory or an S3 bucket. "create" adds
one backup. "follow" takes backups on a schedule and stores every change between them, so that
"restore" can return to any moment. For etcd's own format, use "pebbledash snapshot".

S3 credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a web identity,
~/.aws/credentials, or the role of the container or the instance, in this order.`
	cmd.AddCommand(newBackupCreate(environ), newBackupFollow(environ), newBackupList(environ), newBackupVerify(environ),
		newBackupRehearse(environ), newBackupRestore(environ, version), newBackupPrune(environ), newBackupKeygen())
	subcommand.RefuseUnknownSubcommands(cmd, "use pebbledash backup create to take a backup")
	return cmd
}

func newBackupKeygen() *cobra.Command {
	cmd := subcommand.New("keygen <filename>", "Write a new key for --encryption-key-file")
	cmd.Long = `Writes a new encryption key (a post-quantum "age" identity) to a file. The file must not
exist yet. Keep a copy of the key outside the cluster and the repository: without the key, the
backups cannot be read.

With --writer, it writes a second file for "backup follow", "create" and "prune". That file can
add and remove backups, but cannot decrypt their data.`
	cmd.Args = subcommand.OneFile
	writerPath := cmd.Flags().String("writer", "", "Also write this key file, which cannot restore.")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if *writerPath == "" {
			content, err := backup.NewKeyFile()
			if err != nil {
				return err
			}
			return writeKeyFile(args[0], content)
		}
		complete, writer, err := backup.NewKeyFiles()
		if err == nil {
			err = writeKeyFile(args[0], complete)
		}
		if err != nil {
			return err
		}
		if err := writeKeyFile(*writerPath, writer); err != nil {
			return errors.Join(err, os.Remove(args[0]))
		}
		return nil
	}
	return cmd
}

func writeKeyFile(path, content string) error {
	return writeNewFile(path, func(out io.Writer) error {
		_, err := io.WriteString(out, content)
		return err
	})
}
