// Package service has the [Base] of the gateway's services: response headers, permission checks, alarms and shutdown.
// The packages below it implement services. Each declares the part of the store and the settings that it needs.
//
// All methods may be called concurrently.
package service
