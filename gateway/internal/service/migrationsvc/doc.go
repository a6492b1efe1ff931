// Package migrationsvc implements the Migration service, which receives another cluster's data from gateway/migrate.
// Package gateway creates and registers the server.
//
// All methods may be called concurrently.
package migrationsvc
