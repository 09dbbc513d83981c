"""What every part of the local tier uses: errors, files, devices and a network's configuration."""
