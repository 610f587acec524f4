# Packs a tree that is ready: make-rpm calls rpmbuild with it.
Name: garden-agent
Version: %{the_version}
Release: 1
Summary: High availability for PostgreSQL
License: Apache-2.0
Recommends: pgbackrest
Suggests: postgresql-server
Suggests: etcd
Suggests: haproxy

# The programs are stripped already, and the tree is the same for every distribution.
%global debug_package %{nil}
%global _build_id_links none
%global __os_install_post %{nil}
%global _binary_payload w6.xzdio
%global use_source_date_epoch_as_buildtime 1
%global _buildhost localhost

%description
An agent beside each server holds a lease in etcd, promotes a standby when the primary is lost, and brings the old
primary back as a standby. It takes the place of Patroni and reads the same configuration.

%install
cp -a %{tree}/. %{buildroot}

%files
%defattr(-,root,root)
%dir /etc/garden-agent
%dir /usr/share/doc/garden-agent
%config(noreplace) /etc/needrestart/conf.d/garden-agent.conf
/usr/bin/*
/usr/lib/debug/usr/bin/*
/usr/lib/garden-agent
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/garden-agent
/usr/share/man/man1/*
/usr/share/zsh/site-functions/*
%license /usr/share/doc/garden-agent/copyright
%license /usr/share/doc/garden-agent/parts.txt
%doc /usr/share/doc/garden-agent/*.md

# After the files of an older version are gone.
%posttrans -f %{packaging}/after-install
%preun -f %{packaging}/before-remove
%postun -f %{packaging}/after-remove
