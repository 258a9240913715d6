---
- name: Install PostgreSQL
  ansible.builtin.apt:
    name: "{{ [] if matriarch_host.witness else matriarch_postgres_packages }}"
    update_cache: "{{ matriarch_apt_update }}"
  when: not (matriarch_host.witness and matriarch_host.installed)

- name: Install the programs of the endpoint
  vars:
    vips: "{{ [matriarch_primary_vip, matriarch_read_vip, matriarch_endpoint | bool and matriarch_endpoint_vip] | select | list }}"
  ansible.builtin.apt:
    name: "{{ (['pgbouncer'] if matriarch_endpoint | bool else []) + (['keepalived'] if vips else []) }}"
  when:
    - matriarch_endpoint | bool or vips | length > 0
    - not matriarch_host.witness

# An installed package is left to upgrade.yml, which replaces it on one host at a time.
- name: Install Matriarch
  when: not matriarch_host.installed
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ matriarch_package }}"
        dest: "{{ matriarch_package_copy }}"
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: "{{ matriarch_package_copy }}"
      when: not ansible_check_mode

- name: Create the drop-in directory
  ansible.builtin.command:
    cmd: install -d -m 0755 {{ matriarch_drop_ins }}
    creates: "{{ matriarch_drop_ins }}"

- name: Write the secret files
  ansible.builtin.copy:
    content: "{{ matriarch_secret_files[item] }}"
    dest: /etc/clusterd/{{ item }}
    owner: postgres
    mode: "0600"
  loop: "{{ matriarch_secret_files | list }}"
  when: not matriarch_host.witness
  no_log: true
  notify: Reload clusterd

# Only one host creates it, so that a location that is not shared is noticed on the others.
- name: Create the repository directory
  ansible.builtin.command:
    argv: [install, -d, -m, "0700", -o, postgres, -g, postgres, "{{ matriarch_backup.repository }}"]
    creates: "{{ matriarch_backup.repository }}"
  when:
    - inventory_hostname == matriarch_contact
    - not matriarch_configured
    - matriarch_backup.repository | default('') is match('/')

- name: Write the drop-in
  ansible.builtin.template:
    src: drop-in.toml.j2
    dest: "{{ matriarch_drop_ins }}/50-ansible.toml"
    mode: "0600"
    validate: sh -c {{ matriarch_check_drop_in | quote }} 50-ansible.toml %s
  diff: false
  notify: Reload clusterd

- name: Configure the restore
  ansible.builtin.template:
    src: restore.toml.j2
    dest: "{{ matriarch_restore_drop_in }}"
    mode: "0600"
    validate: sh -c {{ matriarch_check_drop_in | quote }} {{ matriarch_restore_drop_in | basename }} %s
  when:
    - matriarch_rebuild | default(false)
    - inventory_hostname == matriarch_contact
  notify: Reload clusterd

- name: Apply the configuration
  ansible.builtin.meta: flush_handlers
